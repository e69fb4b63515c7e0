//! The queue of events between the driver and the application.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll};

use ::tokio::sync::mpsc::{self, error::TryRecvError};

use crate::Event;

/// The events of an [`Agent`](super::Agent), in order. You may drop this or leave it unread.
///
/// The agent never waits for the reader, because its peers would declare it dead. The queue is full
/// at 4 MiB, where an event counts as 256 bytes plus its payload, so it holds up to 16,384 events.
/// Further events are discarded until the reader has caught up, and one [`Event::Lagged`] takes their place.
#[derive(Debug)]
pub struct Events {
    receiver: mpsc::UnboundedReceiver<Entry>,
    backlog: Arc<Backlog>,
}

impl Events {
    /// Waits for the next event. Returns `None` once the agent has stopped and the queue is empty.
    /// This is cancel safe.
    pub async fn recv(&mut self) -> Option<Event> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// Returns the next event without waiting.
    ///
    /// # Errors
    ///
    /// The queue is empty. The error says whether the agent has also stopped.
    pub fn try_recv(&mut self) -> Result<Event, TryRecvError> {
        let entry = self.receiver.try_recv()?;
        Ok(self.backlog.remove(entry))
    }

    /// Like [`recv`](Self::recv), for implementing a `Stream`.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Event>> {
        let entry = std::task::ready!(self.receiver.poll_recv(context));
        Poll::Ready(entry.map(|entry| self.backlog.remove(entry)))
    }
}

/// The driver's end of the queue.
pub(super) struct EventSender {
    sender: mpsc::UnboundedSender<Entry>,
    backlog: Arc<Backlog>,
}

impl EventSender {
    /// Queues an event or counts it as missed. It is not an error if the reader has gone.
    pub(super) fn send(&self, event: Event) {
        let Backlog { bytes, missed } = &*self.backlog;

        // Nothing is queued behind a gap. The reader reloads its state there, and such an event
        // could undo a later change that it has missed.
        if missed.load(SeqCst) == 0 && bytes.load(SeqCst) < MAX_BYTES {
            bytes.fetch_add(size(&event), SeqCst);
            let _ = self.sender.send(Entry::Event(event));
        } else if missed.fetch_add(1, SeqCst) == 0 {
            let _ = self.sender.send(Entry::Gap);
        }
    }
}

/// Creates a queue. Tokio's bounded channels only count entries, but one message can have megabytes.
pub(super) fn channel() -> (EventSender, Events) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let backlog = Arc::new(Backlog::default());
    let events = Events {
        receiver,
        backlog: Arc::clone(&backlog),
    };
    (EventSender { sender, backlog }, events)
}

#[derive(Debug)]
enum Entry {
    Event(Event),
    Gap,
}

/// How far the reader is behind.
#[derive(Debug, Default)]
struct Backlog {
    bytes: AtomicUsize,
    missed: AtomicU64,
}

impl Backlog {
    fn remove(&self, entry: Entry) -> Event {
        match entry {
            Entry::Event(event) => {
                self.bytes.fetch_sub(size(&event), SeqCst);
                event
            }
            Entry::Gap => Event::Lagged {
                missed: self.missed.swap(0, SeqCst),
            },
        }
    }
}

fn size(event: &Event) -> usize {
    if let Event::Message { payload } = event {
        return EVENT_BYTES + payload.len();
    }
    #[cfg(feature = "serf")]
    if let Event::Serf(crate::serf::Event::User(event)) = event {
        return EVENT_BYTES + event.name.len() + event.payload.len();
    }
    EVENT_BYTES
}

const MAX_BYTES: usize = 4 << 20;
const EVENT_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[::tokio::main(flavor = "current_thread")]
    async fn a_slow_reader_learns_how_many_events_it_has_missed() {
        let large = Event::Message {
            payload: vec![0; 1 << 20].into(),
        };
        let (sender, mut events) = channel();

        for (event, capacity) in [(Event::Left, 16_384), (large, 4)] {
            for _ in 0..capacity + 10 {
                sender.send(event.clone());
            }
            for _ in 0..capacity {
                assert!(events.try_recv().as_ref() == Ok(&event));
            }

            // There is room again, but the reader has not seen the gap yet.
            sender.send(Event::Left);
            assert_eq!(events.try_recv(), Ok(Event::Lagged { missed: 11 }));
            assert_eq!(events.try_recv(), Err(TryRecvError::Empty));
        }

        sender.send(Event::Left);
        drop(sender);
        assert_eq!(events.recv().await, Some(Event::Left));
        assert_eq!(events.recv().await, None);
    }
}
