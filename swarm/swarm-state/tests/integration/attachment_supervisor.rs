//! When a node's calls for its attachments are answered. The simulator covers crashes and lost messages.

use std::sync::Arc;
use std::time::Instant;

use serde_json::json;
use swarm_state::object::AttachmentReport;
use swarm_state::worker::Grants;
use swarm_state::worker::attachments::deadlines::LEAVE_TIMEOUT;
use swarm_state::worker::attachments::{
    AttachmentAction, AttachmentOutput, AttachmentSettings, AttachmentSupervisor, CallId,
    DataPlaneState, GrantRequest, Wish,
};
use swarm_state::{Assignment, Operation, assignment};

use crate::support::World;

#[test]
fn a_new_attachment_is_introduced_once_and_answered_when_its_grant_is_saved() {
    let mut node = Node::new();

    let first = node.attach();
    assert_eq!(node.introductions, 1);
    assert_eq!(node.answered, [], "the next daemon would lack the grant");

    let saved = node.assignment();
    node.supervisor.set_saved_assignment(node.now, Some(saved));
    node.run();
    assert_eq!(node.answered, [first]);

    let second = node.attach();
    assert_eq!(node.introductions, 1);
    assert_eq!(node.answered, [first, second]);
}

#[test]
fn leaving_waits_for_a_silent_leader_only_until_its_deadline() {
    let mut node = Node::new();
    node.attach();

    node.is_leader_silent = true;
    let leave = node.supervisor.leave(node.now);
    node.run();
    assert!(!node.answered.contains(&leave));

    node.now += LEAVE_TIMEOUT;
    node.run();
    assert!(node.answered.contains(&leave));
}

/// A driver whose steps all succeed immediately.
struct Node {
    world: World,
    supervisor: AttachmentSupervisor<NoSettings>,
    now: Instant,
    is_leader_silent: bool,
    introductions: usize,
    answered: Vec<CallId>,
}

impl Node {
    fn new() -> Self {
        let mut world = World::new(1);
        world.create_network(json!({"Name": "app", "Attachable": true}));

        let now = Instant::now();
        let mut supervisor = AttachmentSupervisor::new(now, Grants::default(), Vec::new());
        supervisor.set_session(now, true);
        supervisor.set_data_plane(now, DataPlaneState::Running);

        let mut node = Self {
            world,
            supervisor,
            now,
            is_leader_silent: false,
            introductions: 0,
            answered: Vec::new(),
        };
        node.send_assignment();
        node
    }

    fn attach(&mut self) -> CallId {
        let request = self.world.attach_request("box", "app");
        let owner = request.owner.clone();
        let wish = Wish::Attach {
            request: Box::new(request),
            settings: NoSettings,
            is_ready: true,
        };

        let call = self.supervisor.call(self.now, &owner, wish);
        self.run();
        call
    }

    fn run(&mut self) {
        let now = self.now;
        while let Some(output) = self.supervisor.poll_output(now) {
            match output {
                AttachmentOutput::Act(owner, AttachmentAction::Admit { settings, .. }) => {
                    self.supervisor.handle_admission(now, &owner, Ok(settings));
                }
                AttachmentOutput::Act(owner, _) => {
                    self.supervisor.handle_result(now, &owner, Ok(()));
                }
                AttachmentOutput::Settle {
                    call,
                    attached,
                    introduces,
                } => {
                    self.introductions += usize::from(introduces);
                    let owner = &attached.request.owner;
                    self.supervisor.handle_settled(now, owner, call);
                }
                AttachmentOutput::SaveVoidGrants(_) => {
                    self.supervisor.handle_void_grants_saved(now, true);
                }
                AttachmentOutput::Ask(request) => self.ask_leader(request),
                AttachmentOutput::Answer(call, _) => self.answered.push(call),
                AttachmentOutput::Publish(_) => {}
                AttachmentOutput::Rejected { error, .. } => panic!("rejected: {error}"),
            }
        }
    }

    fn ask_leader(&mut self, request: GrantRequest) {
        if self.is_leader_silent {
            return;
        }

        if let GrantRequest::Update { detach, attach } = request {
            self.world.ok(Operation::UpdateAttachments {
                node: self.world.nodes[0],
                detach,
                attach,
            });
            self.send_assignment();
        }
        self.supervisor.handle_response(self.now, Some(Vec::new()));
    }

    fn send_assignment(&mut self) {
        let assignment = self.assignment();
        self.supervisor.set_assignment(self.now, &assignment, true);
    }

    fn assignment(&self) -> Arc<Assignment> {
        Arc::new(assignment(&self.world.state, self.world.nodes[0]).unwrap())
    }
}

#[derive(Clone, PartialEq)]
struct NoSettings;

impl AttachmentSettings for NoSettings {
    fn can_become(&self, _wanted: &Self) -> bool {
        true
    }

    fn report(&self) -> AttachmentReport {
        AttachmentReport::default()
    }
}
