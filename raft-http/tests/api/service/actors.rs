//! `Service::run_actors`. The package `web-chat` tests it with actix-web and three processes.

#[cfg(unix)]
mod signals;

use std::future::pending;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

use actix::prelude::*;
use raft_actor::messages::GetHealth;
use raft_actor::{
    ApplyError, Delivered, EntryContext, Fatal, Position, Propose, Raft, RaftActor, Read, Shutdown,
    SimpleStateMachine, Subscribe, SubscriptionEnd, WaitForEnd, block_on,
};
use raft_http::{ActorProgram, Api, Service};
use test_cluster::Cluster;

use super::{Seat, statuses};
use crate::support::{PATIENCE, eventually};

fn service(cluster: &Cluster) -> Service {
    Service::new(cluster.config(1), "127.0.0.1:0")
}

/// Also checks that the node has released its folder and its address.
fn run<F>(code: impl FnOnce(ActorProgram) -> F + Send + 'static) -> ExitCode
where
    F: Future<Output = Result<(), Fatal>> + 'static,
{
    let cluster = Cluster::in_folders(1);
    let exit_code = service(&cluster).run_actors(code);

    let successor = block_on(Raft::start(cluster.config(1))).unwrap();
    block_on(successor.shutdown()).unwrap();
    exit_code
}

async fn start(program: &ActorProgram) -> Addr<RaftActor> {
    program.start(|_| Api::of_commands::<Seat>()).await
}

/// Returns the statuses of a probe and a command. This blocks the program's thread.
async fn readiness(node: &Addr<RaftActor>) -> [u16; 2] {
    let raft = Raft::from_addr(node.clone()).await.unwrap();
    let [probe, _, command, _] = statuses(&raft, r#"{"number":1}"#).await;
    [probe, command]
}

async fn wait_until_ready(node: &Addr<RaftActor>) {
    eventually(async || (readiness(node).await == [200; 2]).then_some(())).await;
}

/// Reports each event.
struct Reporter(mpsc::Sender<Delivered>);

impl Actor for Reporter {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Reporter {
    type Result = ();

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) {
        self.0.send(event).unwrap();
    }
}

#[test]
fn the_service_is_ready_after_the_code_has_returned_and_the_actors_keep_running() {
    let (sender, events) = mpsc::channel();
    let (migrated, has_migrated) = mpsc::channel();
    let cluster = Cluster::in_folders(1);
    let code = service(&cluster)
        .migrate(async move |_| Ok(migrated.send(())?))
        .task(async |raft| {
            assert_eq!(readiness(raft.addr()).await, [200; 2]);
            Ok(raft.shutdown().await?)
        })
        .run_actors(async move |program| {
            let node = start(&program).await;
            has_migrated.try_recv()?;
            assert_eq!(readiness(&node).await, [503; 2]);

            node.send(Subscribe::from_start(Reporter(sender).start().recipient()))
                .await??;
            Ok(())
        });

    assert_eq!(code, ExitCode::SUCCESS);
    let event = events.recv_timeout(PATIENCE).unwrap();
    assert_eq!(event.command_as::<Seat>().unwrap().number, 1);
}

#[test]
fn a_failure_of_the_startup_code_gives_the_exit_code_2() {
    let codes = [
        run(async |_| Ok(())),
        run(async |_| Err("before the node".into())),
        run(async |_| panic!("before the node")),
        run(async |program| {
            program.ready_until_shutdown().await;
            Ok(())
        }),
        run(async |program| {
            start(&program).await;
            Err("after the node".into())
        }),
        run(async |program| {
            start(&program).await;
            panic!("after the node")
        }),
    ];
    assert_eq!(codes, [2.into(); 6]);
}

#[test]
fn an_error_is_reported_although_the_program_has_stopped_its_node_or_system() {
    for stops_system in [false, true] {
        let code = run(async move |program| {
            let node = start(&program).await;
            if stops_system {
                System::current().stop();
            }
            let _ = node.send(Shutdown).await;
            Err("after cleaning up".into())
        });
        assert_eq!(code, 2.into());
    }
}

#[test]
fn a_later_failure_gives_the_exit_code_1() {
    let code = run(async |program| {
        let node = start(&program).await;
        assert_eq!(readiness(&node).await, [503; 2]);
        actix::spawn(program.ready_until_shutdown());
        wait_until_ready(&node).await;
        Err("while serving".into())
    });
    assert_eq!(code, 1.into());
}

#[test]
fn a_later_panic_gives_the_exit_code_1() {
    let code = run(async |program| {
        let node = start(&program).await;
        actix::spawn(program.ready_until_shutdown());
        wait_until_ready(&node).await;
        panic!("while serving")
    });
    assert_eq!(code, 1.into());
}

#[test]
fn a_failure_after_the_loss_of_the_leader_gives_the_exit_code_1() {
    let cluster = Cluster::in_folders(2);
    let peer_config = cluster.config(2);
    let peer = std::thread::spawn(|| block_on(Raft::start(peer_config)).unwrap());

    let code = service(&cluster).run_actors(async |program| {
        let node = start(&program).await;
        peer.join().unwrap().shutdown().await?;
        eventually(async || (!node.send(GetHealth).await.unwrap().ready).then_some(())).await;
        Err("the startup needs a leader".into())
    });
    assert_eq!(code, 1.into());
}

#[test]
fn the_exit_code_of_a_failed_node_takes_precedence() {
    /// Fails at its first command.
    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Broken;

    impl SimpleStateMachine for Broken {
        type Command = ();
        type Response = ();

        fn check(&self, _: EntryContext, (): &()) -> Result<(), ApplyError> {
            Err(ApplyError::fatal("the disk is broken"))
        }

        fn apply(&mut self, _: EntryContext, (): ()) {}
    }

    // Alone, this error of the startup code would give 2.
    let code = service(&Cluster::in_folders(1)).run_actors(async |program| {
        let node = program.start_with(Broken, |_| Api::new()).await;
        node.do_send(Propose::of(&())?);
        node.send(WaitForEnd).await??;
        Ok(())
    });
    assert_eq!(code, 1.into());
}

#[test]
fn the_start_does_not_return_if_the_node_cannot_start() {
    let cluster = Cluster::in_folders(1);
    let _owner_of_the_folder = block_on(Raft::start(cluster.config(1))).unwrap();

    let (returned, has_returned) = mpsc::channel();
    let code = service(&cluster).run_actors(async move |program| {
        start(&program).await;
        Ok(returned.send(())?)
    });
    assert_eq!(code, 2.into());
    assert!(has_returned.try_recv().is_err());
}

#[test]
fn a_second_start_panics() {
    let code = run(async |program| {
        start(&program).await;
        start(&program).await.do_send(Shutdown);
        Ok(())
    });
    assert_eq!(code, 2.into());
}

#[tokio::test]
#[should_panic = "runtime"]
async fn a_call_inside_a_runtime_panics() {
    let _ = service(&Cluster::in_folders(1)).run_actors(async |_| Ok(()));
}

#[test]
fn a_panic_in_an_actor_ends_only_that_actor() {
    let code = run(async |program| {
        let node = start(&program).await;
        actix::spawn(program.ready_until_shutdown());

        // The handler panics, because its channel is closed.
        let reporter = Reporter(mpsc::channel().0).start().recipient();
        let subscription = node.send(Subscribe::from_start(reporter)).await??;
        node.send(Propose::new("first")).await??;
        assert_eq!(subscription.ended().await, SubscriptionEnd::SubscriberGone);

        wait_until_ready(&node).await;
        Ok(node.send(Shutdown).await??)
    });
    assert_eq!(code, ExitCode::SUCCESS);
}

#[test]
fn a_cursor_keeps_its_saved_position_after_system_stop() {
    let (sender, _events) = mpsc::channel();
    let cluster = Cluster::in_folders(1);
    let code = service(&cluster).run_actors(async |program| {
        let node = start(&program).await;
        let reporter = Reporter(sender).start().recipient();
        node.send(Subscribe::from_cursor("reporter", reporter))
            .await??;

        // The actor shares this thread, so it can handle the event only after the stop.
        let raft = Raft::from_addr(node).await?;
        block_on(raft.propose("last"))?;
        System::current().stop();
        pending().await
    });

    assert_eq!(code, ExitCode::SUCCESS);
    assert_eq!(first_unhandled_command(&cluster), "last");
}

/// Restarts the node, proposes the command "next", and returns the first command after the cursor "reporter".
fn first_unhandled_command(cluster: &Cluster) -> bytes::Bytes {
    block_on(async {
        let raft = cluster.handle(1).await;
        raft.propose("next").await.unwrap();

        let cursor = Position::Cursor("reporter".into());
        let mut updates = raft.updates(cursor).await.unwrap();
        let (_, command) = updates.recv_applied().await.unwrap();
        raft.shutdown().await.unwrap();
        command
    })
}

#[test]
fn the_program_can_write_after_the_notice_and_its_cursor_is_saved() {
    let (sender, events) = mpsc::channel();
    let cluster = Cluster::in_folders(1);
    let code = service(&cluster)
        .task(async |_| Err("this stops the service".into()))
        .run_actors(async |program| {
            let node = start(&program).await;
            let subscribe =
                Subscribe::from_cursor("reporter", Reporter(sender).start().recipient());
            let subscription = node.send(subscribe).await??;
            program.ready_until_shutdown().await;

            tokio::time::sleep(Duration::from_millis(200)).await;
            node.send(Propose::new("last")).await??;
            subscription.caught_up().await?;
            Ok(())
        });
    assert_eq!(code, 1.into());

    let last = events.recv_timeout(PATIENCE).unwrap();
    assert_eq!(last.command, "last");
    assert_eq!(first_unhandled_command(&cluster), "next");
}

#[test]
fn a_blocked_program_does_not_prevent_the_exit() {
    let (_sender, never) = mpsc::channel::<()>();
    let (returned, has_returned) = mpsc::channel();
    let code = run(async move |program| {
        start(&program).await.do_send(Shutdown);
        program.ready_until_shutdown().await;

        let _ = never.recv_timeout(PATIENCE);
        Ok(returned.send(())?)
    });

    assert_eq!(code, ExitCode::SUCCESS);
    assert_eq!(has_returned.try_recv(), Err(mpsc::TryRecvError::Empty));
}

#[test]
fn the_service_stops_with_the_programs_system() {
    for (starts_node, stop_code, exit_code) in [(false, 0, 0), (true, 0, 0), (true, 7, 1)] {
        let code = run(async move |program| {
            if starts_node {
                start(&program).await;
            }
            System::current().stop_with_code(stop_code);
            pending().await
        });
        assert_eq!(code, exit_code.into());
    }
}

#[test]
fn the_state_machine_runs_in_the_programs_system() {
    let code = run(async |program| {
        let node = program.start_with(Seat::default(), |_| Api::new()).await;
        let system = node
            .send(Read::new(|_: &Seat| System::current().id()))
            .await??;
        assert_eq!(system.value, System::current().id());
        Ok(node.send(Shutdown).await??)
    });
    assert_eq!(code, ExitCode::SUCCESS);
}
