//! How tasks are stored in a snapshot. They are grouped by specification, so that a service with many
//! replicas stores only one copy of it.

use std::fmt;
use std::sync::Arc;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::TaskId;
use crate::object::Task;
use crate::spec::{EndpointSpec, TaskSpec};
use crate::table::Table;

/// Tasks that share a specification. It is stored once here, and left empty in each task.
#[derive(Serialize, Deserialize)]
struct Group {
    spec: TaskSpec,
    endpoint_spec: EndpointSpec,
    tasks: Vec<Task>,
}

pub(crate) fn serialize<S: Serializer>(
    table: &Table<TaskId, Task>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut tasks: Vec<&Task> = table.values().collect();

    // `chunk_by` only groups neighbours, so sort tasks with the same specification next to each other.
    tasks.sort_by_key(|task| (task.service_id, task.spec_version, task.id));

    let groups = tasks.chunk_by(|a, b| has_same_spec(a, b));
    serializer.collect_seq(groups.filter_map(Group::of))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Table<TaskId, Task>, D::Error> {
    deserializer.deserialize_seq(TasksVisitor)
}

impl Group {
    /// `None` if there are no tasks.
    fn of(tasks: &[&Task]) -> Option<Self> {
        let first = tasks.first()?;
        let empty_spec = Arc::default();
        let empty_endpoint_spec = Arc::default();
        let without_spec = tasks.iter().map(|task| Task {
            spec: Arc::clone(&empty_spec),
            endpoint_spec: Arc::clone(&empty_endpoint_spec),
            ..(*task).clone()
        });

        Some(Self {
            spec: (*first.spec).clone(),
            endpoint_spec: (*first.endpoint_spec).clone(),
            tasks: without_spec.collect(),
        })
    }
}

/// This is fast: `Arc` compares the pointers first, and they are usually equal.
fn has_same_spec(a: &Task, b: &Task) -> bool {
    a.spec == b.spec && a.endpoint_spec == b.endpoint_spec
}

struct TasksVisitor;

impl<'de> Visitor<'de> for TasksVisitor {
    type Value = Table<TaskId, Task>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("tasks")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut groups: A) -> Result<Self::Value, A::Error> {
        let mut tasks = Vec::new();
        while let Some(group) = groups.next_element::<Group>()? {
            let spec = Arc::new(group.spec);
            let endpoint_spec = Arc::new(group.endpoint_spec);
            for mut task in group.tasks {
                task.spec = Arc::clone(&spec);
                task.endpoint_spec = Arc::clone(&endpoint_spec);
                tasks.push((task.id, Arc::new(task)));
            }
        }

        Ok(Table::with(tasks))
    }
}
