//! How `Service::run_actors` stops after a signal. A signal reaches every service, so each test has its own process.

use std::net::TcpStream;
use std::time::Instant;

use rustix::process::{Signal, getpid, kill_process};
use test_support::process::{assert_passes, child_command, is_child};

use super::*;

fn in_own_process(test: impl FnOnce()) {
    if is_child() {
        test();
    } else {
        assert_passes(&mut child_command());
    }
}

fn raise(signal: Signal) {
    kill_process(getpid(), signal).unwrap();
}

/// Makes the service ready, sends `signal`, and waits until the program is told to stop.
async fn serve_until(signal: Signal, program: &ActorProgram, node: &Addr<RaftActor>) {
    let notice = actix::spawn(program.ready_until_shutdown());
    wait_until_ready(node).await;
    assert!(!notice.is_finished());

    raise(signal);
    notice.await.unwrap();
}

#[test]
fn after_a_signal_the_server_closes_and_the_node_runs_until_the_code_returns() {
    in_own_process(|| {
        for signal in [Signal::TERM, Signal::INT] {
            let (sender, events) = mpsc::channel();
            let cluster = Cluster::in_folders(1);
            let address = test_support::free_address();

            let service = Service::new(cluster.config(1), address.as_str());
            let code = service.run_actors(async move |program| {
                let node = start(&program).await;
                let reporter = Reporter(sender).start().recipient();
                let subscription = node
                    .send(Subscribe::from_cursor("reporter", reporter))
                    .await??;
                serve_until(signal, &program, &node).await;
                eventually(async || TcpStream::connect(&address).err()).await;

                // This is longer than the service waits for code that has not awaited the notice.
                tokio::time::sleep(Duration::from_millis(2500)).await;
                node.send(Propose::new("last")).await??;
                subscription.caught_up().await?;
                Ok(())
            });

            assert_eq!(code, ExitCode::SUCCESS);
            assert_eq!(events.try_iter().last().unwrap().command, "last");
            assert_eq!(first_unhandled_command(&cluster), "next");
        }
    });
}

#[test]
fn the_node_waits_for_the_code_for_10_s() {
    in_own_process(|| {
        let (sender, began) = mpsc::channel();
        let code = run(async move |program| {
            let node = start(&program).await;
            sender.send(Instant::now())?;
            serve_until(Signal::TERM, &program, &node).await;
            pending().await
        });

        assert_eq!(code, ExitCode::SUCCESS);
        let waited = began.recv().unwrap().elapsed();
        assert!(
            (Duration::from_secs(10)..PATIENCE).contains(&waited),
            "{waited:?}"
        );
    });
}

#[test]
fn a_failure_after_a_signal_gives_the_exit_code_1() {
    in_own_process(|| {
        for panics in [false, true] {
            let code = run(async move |program| {
                let node = start(&program).await;
                serve_until(Signal::TERM, &program, &node).await;

                tokio::time::sleep(Duration::from_millis(100)).await;
                if panics {
                    // On a busy machine, printing a backtrace can take longer than the service waits.
                    std::panic::resume_unwind(Box::new("while stopping"));
                }
                Err("while stopping".into())
            });
            assert_eq!(code, 1.into());
        }
    });
}

#[test]
fn the_actors_run_until_the_node_has_stopped() {
    /// Reports whether its node has ended when the actor is dropped.
    struct Observer {
        node: Raft,
        has_node_ended: mpsc::Sender<bool>,
        /// Keeps the actor running.
        _address: Addr<Self>,
    }

    impl Actor for Observer {
        type Context = Context<Self>;
    }

    impl Drop for Observer {
        fn drop(&mut self) {
            let has_ended = block_on(self.node.read_index()).is_err();
            self.has_node_ended.send(has_ended).unwrap();
        }
    }

    in_own_process(|| {
        let (has_node_ended, reports) = mpsc::channel();
        let code = run(async move |program| {
            let node = start(&program).await;
            let handle = Raft::from_addr(node.clone()).await?;
            Observer::create(|ctx| Observer {
                node: handle,
                has_node_ended,
                _address: ctx.address(),
            });

            serve_until(Signal::TERM, &program, &node).await;
            Ok(())
        });

        assert_eq!(code, ExitCode::SUCCESS);
        assert_eq!(reports.recv_timeout(PATIENCE), Ok(true));
    });
}

#[test]
fn a_signal_stops_a_program_whose_code_has_returned_and_saves_its_cursor() {
    in_own_process(|| {
        let (sender, _events) = mpsc::channel();
        let cluster = Cluster::in_folders(1);
        let code = service(&cluster).run_actors(async |program| {
            let node = start(&program).await;
            let reporter = Reporter(sender).start().recipient();
            let subscription = node
                .send(Subscribe::from_cursor("reporter", reporter))
                .await??;

            actix::spawn(async move {
                wait_until_ready(&node).await;
                node.send(Propose::new("last")).await.unwrap().unwrap();
                subscription.caught_up().await.unwrap();
                raise(Signal::TERM);
            });
            Ok(())
        });

        assert_eq!(code, ExitCode::SUCCESS);
        assert_eq!(first_unhandled_command(&cluster), "next");
    });
}

#[test]
fn a_signal_ends_a_start_that_waits_for_other_nodes() {
    in_own_process(|| {
        let (returned, has_returned) = mpsc::channel();
        let cluster = Cluster::in_folders(3);
        let code = service(&cluster).run_actors(async move |program| {
            actix::spawn(async { raise(Signal::TERM) });
            start(&program).await;
            Ok(returned.send(())?)
        });

        assert_eq!(code, ExitCode::SUCCESS);
        assert!(has_returned.try_recv().is_err());
    });
}

#[test]
fn a_signal_ends_startup_code_that_does_not_finish() {
    in_own_process(|| {
        let code = run(async |program| {
            start(&program).await;
            raise(Signal::TERM);
            pending().await
        });
        assert_eq!(code, ExitCode::SUCCESS);
    });
}

#[test]
fn sighup_does_not_stop_the_program() {
    in_own_process(|| {
        let code = run(async |program| {
            let node = start(&program).await;
            let notice = actix::spawn(program.ready_until_shutdown());
            wait_until_ready(&node).await;

            raise(Signal::HUP);
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert!(!notice.is_finished());

            raise(Signal::TERM);
            Ok(notice.await?)
        });
        assert_eq!(code, ExitCode::SUCCESS);
    });
}
