//! Unicast application messages, equivalent to memberlist's `SendBestEffort`.

use super::Membership;
use crate::NodeName;
use crate::table::is_table_message;
use crate::wire::message::Message;

/// Why a message was not sent.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum SendError {
    /// The member list does not contain the receiver.
    #[error("{name} is not a member of the cluster")]
    UnknownMember { name: NodeName },
    /// The message does not fit into a datagram of
    /// [`Config::max_datagram_len`](crate::Config::max_datagram_len).
    #[error("the message has {len} bytes; at most {max} fit into a datagram")]
    TooLong { len: usize, max: usize },
    /// The receiver would mistake the payload for a table message.
    #[error("the message begins with the bytes c7 6f 67, which are reserved for the tables")]
    ReservedPrefix,
    /// This node has left the cluster, or has been shut down.
    #[error("this node has left the cluster or has been shut down")]
    Stopped,
}

impl Membership {
    /// Sends a message to one member as a datagram, which may be lost or duplicated. It arrives as
    /// [`Event::Message`](crate::Event::Message) if the receiver has enabled
    /// [`Config::user_messages`](crate::Config::user_messages).
    ///
    /// # Errors
    ///
    /// [`SendError`]; nothing was sent.
    pub fn send_message(&mut self, to: &NodeName, payload: &[u8]) -> Result<(), SendError> {
        if self.has_left() {
            return Err(SendError::Stopped);
        }

        let max = self.datagram_room().saturating_sub(1); // the first byte is the type
        if payload.len() > max {
            return Err(SendError::TooLong {
                len: payload.len(),
                max,
            });
        }
        if is_table_message(payload) {
            return Err(SendError::ReservedPrefix);
        }

        let member = self
            .member(to)
            .ok_or_else(|| SendError::UnknownMember { name: to.clone() })?;
        self.transmit(
            member.addr,
            &Message::User(payload).to_vec(),
            member.versions.has_checksums(),
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;
    use std::time::Instant;

    use super::*;
    use crate::{Config, Event, Input, Output, Profile};

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the start of the virtual clock")]
    fn messages_that_fit_into_a_datagram_reach_members_that_want_them() {
        let now = Instant::now();
        let name = NodeName::new("a").unwrap();
        for user_messages in [false, true] {
            let config = Config {
                user_messages,
                ..Config::new(name.clone(), Profile::Fast)
            };
            let mut node = Membership::new(config, now, 1);

            let Err(SendError::TooLong { max, .. }) = node.send_message(&name, &[0; 1400]) else {
                panic!()
            };
            assert_eq!(
                node.send_message(&name, b"\xc7og"),
                Err(SendError::ReservedPrefix)
            );
            assert!(
                node.send_message(&NodeName::new("b").unwrap(), b"")
                    .is_err()
            );

            node.send_message(&name, &vec![7; max]).unwrap();
            let Some(Output::Transmit(sent)) = from_fn(|| node.poll_output()).last() else {
                panic!()
            };
            assert!(sent.payload.len() <= 1400);

            node.handle_input(
                now,
                Input::Datagram {
                    from: sent.to,
                    payload: &sent.payload,
                },
            )
            .unwrap();
            let message = Event::Message {
                payload: vec![7; max].into(),
            };
            assert_eq!(
                from_fn(|| node.poll_output())
                    .any(|output| matches!(output, Output::Event(event) if event == message)),
                user_messages
            );
        }
    }
}
