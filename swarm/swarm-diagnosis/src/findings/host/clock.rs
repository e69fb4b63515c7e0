//! Whether the host's clock agrees with that of the leader.

use std::time::Duration;

use swarm_state::Timestamp;

use crate::findings::{Cause, Finding};

/// Far more than NTP would allow, and enough to confuse someone who compares logs.
const MAX_OFFSET: Duration = Duration::from_secs(5);

/// The leader read its clock at some point between `asked` and `answered`. Only an offset outside that
/// interval is reported, so network delays cannot cause a false alarm.
pub fn examine(
    asked: Timestamp,
    answered: Timestamp,
    leader_time: Timestamp,
    leader: &str,
) -> Option<Finding> {
    let ahead = asked.min(answered).since(leader_time);
    let behind = leader_time.since(asked.max(answered));
    let offset = ahead.max(behind);
    if offset <= MAX_OFFSET {
        return None;
    }

    let direction = if ahead > behind { "ahead of" } else { "behind" };
    let seconds = offset.as_secs_f64().round();
    Some(Finding::new(
        Cause::ClockSkew,
        format!(
            "the clock of this host is {seconds} s {direction} that of the leader {leader}, so the \
             times of tasks and logs are wrong; with more than an hour, new certificates are rejected"
        ),
        format!("Run \"timedatectl set-ntp true\" here and on {leader}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_difference_that_no_delay_explains_is_reported() {
        assert_eq!(problem([100, 100, 104]), None);
        assert_eq!(problem([100, 200, 101]), None, "a late answer");
        assert_eq!(problem([100, 200, 199]), None, "a late question");
        assert!(problem([100, 101, 131]).unwrap().contains("30 s behind"));
        assert!(problem([100, 101, 70]).unwrap().contains("30 s ahead of"));
    }

    /// For these seconds of the question, of the answer, and on the leader's clock.
    fn problem(times: [i64; 3]) -> Option<String> {
        let [asked, answered, leader] = times.map(|time| Timestamp::from_millis(time * 1000));
        examine(asked, answered, leader, "master").map(|finding| finding.problem)
    }
}
