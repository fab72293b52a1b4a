//! JSON documents in RocksDB, with an HTTP server on every node.

use std::process::ExitCode;

use raft_actor::rocks::{Application, Rocks, Transaction, View};
use raft_actor::{ApplyError, EntryContext, Fatal, OnDisk};
use raft_http::{Api, Service};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The most documents that one search returns.
const MAX_FOUND: usize = 100;

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    /// With `if_revision`, the command is refused unless the document has this revision. A missing document has the
    /// revision 0.
    Put {
        id: String,
        document: Value,
        if_revision: Option<u64>,
    },
    Delete {
        id: String,
    },
}

#[derive(Deserialize)]
enum Query {
    Get {
        id: String,
    },
    /// Scans the documents in the order of their ids. To continue a search, pass the last id as `after`.
    Find {
        field: String,
        equals: Value,
        after: Option<String>,
    },
}

/// The value in the database. Its key is the id.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Stored {
    revision: u64,
    /// The log time of the last change.
    changed_ms: u64,
    /// The document stays text, so that no content can make `apply` fail.
    json: String,
}

struct Documents;

impl Application for Documents {
    type Command = Command;
    /// The new revision of the document, which is 0 if it was deleted.
    type Response = u64;

    fn apply(tx: &Transaction<'_>, at: EntryContext, command: Command) -> Result<u64, ApplyError> {
        match command {
            Command::Put {
                id,
                document,
                if_revision,
            } => {
                let revision = match tx.get(&id)? {
                    Some(bytes) => {
                        rmp_serde::from_slice::<Stored>(&bytes)
                            .map_err(ApplyError::fatal)?
                            .revision
                    }
                    None => 0,
                };
                if if_revision.is_some_and(|expected| expected != revision) {
                    return Err(ApplyError::new(format!("the revision is {revision}")));
                }

                let stored = Stored {
                    revision: revision + 1,
                    changed_ms: at.log_time_ms,
                    json: document.to_string(),
                };
                tx.put(&id, rmp_serde::to_vec(&stored).map_err(ApplyError::refuse)?);
                Ok(stored.revision)
            }
            Command::Delete { id } => {
                tx.delete(id);
                Ok(0)
            }
        }
    }
}

/// Answers a query on a thread of the server, while the node applies further commands. An error becomes the status 500.
fn answer(view: View, query: Query, now_ms: u64) -> Result<Value, Fatal> {
    let describe = |id: &str, bytes: &[u8]| -> Result<Value, Fatal> {
        let stored: Stored = rmp_serde::from_slice(bytes)?;
        let document: Value = serde_json::from_str(&stored.json)?;
        let age_ms = now_ms.saturating_sub(stored.changed_ms);
        Ok(json!({ "id": id, "revision": stored.revision, "age_ms": age_ms, "document": document }))
    };

    match query {
        Query::Get { id } => match view.get(&id)? {
            Some(bytes) => describe(&id, &bytes),
            None => Ok(Value::Null),
        },
        Query::Find {
            field,
            equals,
            after,
        } => {
            // The id followed by a zero byte is the lowest possible key after that id.
            let first = after.map(|id| id + "\0").unwrap_or_default();

            let mut found = Vec::new();
            for item in view.range(first..) {
                let (id, bytes) = item?;
                let described = describe(str::from_utf8(&id)?, &bytes)?;
                if described["document"].get(&field) == Some(&equals) {
                    found.push(described);
                }
                if found.len() == MAX_FOUND {
                    break;
                }
            }
            Ok(found.into())
        }
    }
}

fn main() -> ExitCode {
    Service::from_args()
        .on_serving(|_, server| {
            let url = server.url().to_owned();
            // Print on another thread, because a write to a full pipe blocks.
            std::thread::spawn(move || println!("serving {url}/v1/"));
        })
        .run(OnDisk::<Rocks<Documents>>::new(), |_| {
            Api::of::<OnDisk<Rocks<Documents>>>()
                .blocking_queries(|db: &Rocks<Documents>| Ok(db.view()), answer)
        })
}

#[cfg(test)]
mod tests {
    use raft_actor::testing::{Rng, check};

    use super::*;

    fn random_command(rng: &mut Rng) -> Command {
        let id = rng.char('a'..='c').to_string();
        match rng.u8(..4) {
            0 => Command::Delete { id },
            number => Command::Put {
                id,
                document: json!({ "number": number }),
                if_revision: rng.bool().then(|| rng.u64(..3)),
            },
        }
    }

    fn all_documents(db: &OnDisk<Rocks<Documents>>) -> Vec<(String, Stored)> {
        let mut documents = Vec::new();
        for item in db.view().range(""..) {
            let (id, bytes) = item.unwrap();
            let id = String::from_utf8(id).unwrap();
            documents.push((id, rmp_serde::from_slice(&bytes).unwrap()));
        }
        documents
    }

    fn check_replication(seeds: u64) {
        // Without this line, each run tries other commands.
        fastrand::seed(1);

        let new = OnDisk::<Rocks<Documents>>::new;
        check(new, random_command, all_documents).seeds(seeds).run();
    }

    #[test]
    fn the_documents_are_replicated_correctly() {
        check_replication(2);
    }

    mod slow {
        #[test]
        #[ignore = "slow"]
        fn the_documents_are_replicated_correctly() {
            super::check_replication(20);
        }
    }
}
