//! What a service runs: a state machine, or actors that may have one.

use std::future::ready;
use std::io::{self, Write as _};
use std::path::Path;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use raft_actor::service::{ExtractError, Extracted, Extraction, with_cleanup};
use raft_actor::{BytesStateMachine, Config, Fatal, Raft, RaftActor, StartError, block_on};

use super::actor_thread::{ActorCode, ActorThread};
use super::failure::Failure;
use crate::server::api::Api;

pub(super) enum Program<'a> {
    Machine(NodeParts<'a>),
    Actors(ActorCode),
}

/// What a program contributes to its node.
pub(super) struct NodeParts<'a> {
    pub(super) machine: Option<Box<dyn AnyMachine>>,
    pub(super) api: NewApi<'a>,
}

pub(super) type NewApi<'a> = Box<dyn FnOnce(&Raft) -> Api + 'a>;

/// A program whose code has begun to run.
pub(super) struct RunningProgram<'a> {
    pub(super) parts: LocalBoxFuture<'a, Result<NodeParts<'a>, Fatal>>,
    pub(super) actors: Option<ActorThread>,
}

impl<'a> Program<'a> {
    pub(super) fn begin(self) -> io::Result<RunningProgram<'a>> {
        match self {
            Self::Machine(parts) => Ok(RunningProgram {
                parts: ready(Ok(parts)).boxed_local(),
                actors: None,
            }),
            Self::Actors(code) => ActorThread::start(code),
        }
    }

    /// Writes an earlier state to `file`, instead of running a node.
    pub(super) fn extract(self, extraction: &Extraction, file: &Path) -> Result<(), Failure> {
        let extracted = with_cleanup(file, || {
            let program = self.begin()?;
            let machine = block_on(program.parts)?.machine.ok_or(
                "this program has no state machine, so it has no state to extract. To return to an earlier point of the \
                 log, run `raftctl restore` with `--before`",
            )?;
            Ok(machine.extract(extraction, file)?)
        })
        .map_err(Failure::while_running)?;

        let _ = writeln!(io::stdout(), "{extracted}");
        Ok(())
    }
}

impl<'a> NodeParts<'a> {
    pub(super) async fn start(self, config: Config) -> Result<(Raft, NewApi<'a>), StartError> {
        let raft = match self.machine {
            Some(machine) => machine.start(config).await?,
            None => Raft::from_addr(RaftActor::start(config).await?).await?,
        };
        Ok((raft, self.api))
    }
}

/// A state machine of any type. The node must receive that type itself, and no wrapper, because reads look for it.
pub(super) trait AnyMachine: Send {
    fn start(self: Box<Self>, config: Config) -> LocalBoxFuture<'static, Result<Raft, StartError>>;

    fn extract(
        self: Box<Self>,
        extraction: &Extraction,
        file: &Path,
    ) -> Result<Extracted, ExtractError>;
}

impl<M: BytesStateMachine> AnyMachine for M {
    fn start(self: Box<Self>, config: Config) -> LocalBoxFuture<'static, Result<Raft, StartError>> {
        Raft::start_in_system(config, *self).boxed_local()
    }

    fn extract(
        self: Box<Self>,
        extraction: &Extraction,
        file: &Path,
    ) -> Result<Extracted, ExtractError> {
        extraction.write(*self, file)
    }
}
