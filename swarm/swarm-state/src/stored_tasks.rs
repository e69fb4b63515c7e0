//! The tasks in a snapshot. Those with the same specification are stored together, with one copy of
//! it.

use std::fmt;
use std::sync::Arc;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::TaskId;
use crate::object::Task;
use crate::spec::{EndpointSpec, TaskSpec};
use crate::table::Table;

/// Tasks with the same specification. Theirs is empty here.
#[derive(Serialize, Deserialize)]
struct Group {
    spec: TaskSpec,
    endpoint_spec: EndpointSpec,
    tasks: Vec<Task>,
}

pub(crate) fn serialize<S: Serializer>(
    table: &Table<TaskId, Task>,
    to: S,
) -> Result<S::Ok, S::Error> {
    let (spec, endpoint_spec) = (Arc::default(), Arc::default());
    let mut tasks: Vec<&Task> = table.values().collect();
    tasks.sort_by_key(|task| (task.service_id, task.spec_version, task.id));
    to.collect_seq(
        tasks
            .chunk_by(|a, b| has_same_spec(a, b))
            .filter_map(|tasks| {
                let first = tasks.first()?;
                let without_spec = tasks.iter().map(|task| Task {
                    spec: Arc::clone(&spec),
                    endpoint_spec: Arc::clone(&endpoint_spec),
                    ..(*task).clone()
                });
                Some(Group {
                    spec: (*first.spec).clone(),
                    endpoint_spec: (*first.endpoint_spec).clone(),
                    tasks: without_spec.collect(),
                })
            }),
    )
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Table<TaskId, Task>, D::Error> {
    from.deserialize_seq(TasksVisitor)
}

fn has_same_spec(a: &Task, b: &Task) -> bool {
    a.spec == b.spec && a.endpoint_spec == b.endpoint_spec // fast, because they usually are the same object
}

struct TasksVisitor;

impl<'de> Visitor<'de> for TasksVisitor {
    type Value = Table<TaskId, Task>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("tasks")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut groups: A) -> Result<Self::Value, A::Error> {
        let mut all = Vec::new();
        while let Some(Group {
            spec,
            endpoint_spec,
            tasks,
        }) = groups.next_element()?
        {
            let (spec, endpoint_spec) = (Arc::new(spec), Arc::new(endpoint_spec));
            for task in tasks {
                let (spec, endpoint_spec) = (Arc::clone(&spec), Arc::clone(&endpoint_spec));
                all.push((
                    task.id,
                    Arc::new(Task {
                        spec,
                        endpoint_spec,
                        ..task
                    }),
                ));
            }
        }
        Ok(Table::with(all))
    }
}
