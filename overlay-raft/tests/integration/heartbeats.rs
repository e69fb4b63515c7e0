//! What an idle cluster sends.

use overlay_raft::{Input, MemberChange, ProposalId};

use crate::pair::{Pair, id};

#[test]
fn heartbeats_carry_the_leaders_context_only_for_a_member_that_is_behind() {
    let mut pair = Pair::new(1);
    pair.run(5);
    let heartbeat = pair.messages.iter().rfind(|message| message[1] == 6);
    let response = pair.messages.iter().rfind(|message| message[1] == 7);
    let len = response.unwrap().len();
    assert_eq!(heartbeat.unwrap().len(), len);

    // This member never answers.
    let change = MemberChange::Add {
        id: id(3),
        context: vec![3],
    };
    let id = ProposalId(1000);
    let add = Input::ChangeMembers { id, change };
    pair.members[0].handle_input(pair.now, add).unwrap();
    pair.run(3);
    let heartbeat = pair
        .messages
        .iter()
        .rfind(|message| message[1] == 6 && message[9] == 3);
    assert_eq!(heartbeat.unwrap().len(), len + 1);
}
