//! Puts the queues of a test into a database, so that the tests of queues also show that clients cannot tell.

use std::collections::HashSet;
use std::sync::Arc;

use posthouse_amqp::method::Method;
use posthouse_model::sync::Mutex;
use tempfile::NamedTempFile;

use crate::postgres::Postgres;
use crate::{FieldTable, text};

/// Set to `sqlite` or `postgres` to have the queues of all tests there.
const IN_DATABASE: &str = "POSTHOUSE_TEST_DATABASE";

/// The database of one test's broker. Clones share the state.
#[derive(Clone)]
pub(crate) struct InDatabase {
    name: &'static str,
    /// The broker's settings, unless it needs none.
    pub(crate) config: Option<Arc<NamedTempFile>>,
    /// The queues that are in it.
    queues: Arc<Mutex<HashSet<String>>>,
}

impl InDatabase {
    /// Creates a database, if the queues of tests are to be in one.
    pub(crate) fn wanted() -> Option<Self> {
        match std::env::var(IN_DATABASE).ok()?.as_str() {
            "sqlite" => Some(Self { name: "default", config: None, queues: Arc::default() }),
            "postgres" => {
                let (postgres, config) =
                    (Postgres::shared(), NamedTempFile::new().expect("a temporary file"));
                let url = Postgres::url(postgres.port(), &postgres.new_database());
                std::fs::write(&config, format!("[database.tests]\nurl = \"{url}\"\n")).expect("a file");
                Some(Self { name: "tests", config: Some(config.into()), queues: Arc::default() })
            }
            other => panic!("{IN_DATABASE}: expected sqlite or postgres, got {other}"),
        }
    }

    /// Returns the arguments that put a queue into the database. Streams stay as they are.
    pub(crate) fn arguments(&self, given: &FieldTable) -> Option<FieldTable> {
        let mut arguments = given.clone();
        arguments.0.retain(|(name, _)| name != "x-database");
        arguments.0.push(("x-database".to_owned(), text(self.name)));
        (given.get("x-queue-type") != Some(&text("stream"))).then_some(arguments)
    }

    /// Notes that a queue is in the database.
    pub(crate) fn note(&self, queue: &str) {
        self.queues.lock().insert(queue.to_owned());
    }

    /// Changes further declarations of such a queue alike.
    pub(crate) fn adapt<'a>(&self, method: &Method<'a>) -> Option<Method<'a>> {
        let Method::QueueDeclare {
            queue, passive: passive @ false, auto_delete, nowait, ref arguments, ..
        } = *method
        else {
            return None;
        };
        let arguments = self.arguments(arguments).filter(|_| self.queues.lock().contains(queue))?;
        Some(Method::QueueDeclare {
            queue,
            passive,
            durable: true,
            exclusive: false,
            auto_delete,
            nowait,
            arguments,
        })
    }
}
