//! Writes delivered messages to the standard output, in order and one batch at a time. The printer has its own thread,
//! so a slow reader delays only the output and not the node.

use std::io::{self, Write};
use std::sync::Arc;

use actix::{Actor, Context, Handler, ResponseFuture};
use raft_actor::{Compacted, Delivered, DeliveredBatch};
use tokio::sync::{mpsc, watch};

use crate::chat::{self, Message};
use crate::gap::Gap;

/// The progress of the printer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Printed {
    /// The index of the last message that was written.
    pub(crate) through: u64,
    /// The write error that stopped the output, if any.
    pub(crate) failed: Option<Arc<io::Error>>,
}

/// An actor that subscribes to the log and writes each message to `output`.
pub(crate) struct Printer<W> {
    output: W,
    printed: watch::Sender<Printed>,
    gaps: mpsc::Sender<Gap>,
}

impl<W> Printer<W> {
    /// Creates a printer. It reports missing entries to `gaps`, so that `output` contains only messages.
    pub(crate) fn new(output: W, printed: watch::Sender<Printed>, gaps: mpsc::Sender<Gap>) -> Self {
        Self {
            output,
            printed,
            gaps,
        }
    }
}

impl<W: Write + Unpin + 'static> Actor for Printer<W> {
    type Context = Context<Self>;
}

impl<W: Write + Unpin + 'static> Handler<DeliveredBatch> for Printer<W> {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(batch): DeliveredBatch, _: &mut Self::Context) {
        if self.printed.borrow().failed.is_some() {
            return;
        }
        let Some(last) = batch.last().map(|delivered| delivered.index.0) else {
            return;
        };

        let lines: String = batch.iter().map(line).collect();
        let written = self
            .output
            .write_all(lines.as_bytes())
            .and_then(|()| self.output.flush());

        self.printed.send_modify(|printed| match written {
            Ok(()) => printed.through = last,
            Err(error) => printed.failed = Some(Arc::new(error)),
        });
    }
}

impl<W: Write + Unpin + 'static> Handler<Compacted> for Printer<W> {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, compacted: Compacted, _: &mut Self::Context) -> Self::Result {
        let gaps = self.gaps.clone();
        let gap = Gap::from(compacted);
        Box::pin(async move {
            // The send fails only if the program is exiting.
            let _ = gaps.send(gap).await;
        })
    }
}

/// The printer replies to this message after it has written all earlier batches.
#[derive(actix::Message)]
#[rtype(result = "()")]
pub(crate) struct Flush;

impl<W: Write + Unpin + 'static> Handler<Flush> for Printer<W> {
    type Result = ();

    fn handle(&mut self, Flush: Flush, _: &mut Self::Context) {}
}

/// `index<TAB>from<TAB>text<NEWLINE>`.
fn line(delivered: &Delivered) -> String {
    let Message { from, text } = Message::decode_or_describe(&delivered.command);
    let mut line = format!("{}\t", delivered.index);
    line.reserve(from.len() + text.len() + 2);
    chat::escape_into(&mut line, &from);
    line.push('\t');
    chat::escape_into(&mut line, &text);
    line.push('\n');
    line
}

#[cfg(test)]
mod tests {
    use raft_actor::{LogIndex, Term};

    use super::*;

    struct Broken;

    impl Write for Broken {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn delivered(index: u64, command: impl Into<Vec<u8>>) -> Delivered {
        Delivered::new(LogIndex(index), Term(1), command.into())
    }

    #[test]
    fn a_delivery_is_one_line_of_three_fields() {
        assert_eq!(
            line(&delivered(7, Message::encode("a\tda", "x\ny\\"))),
            "7\ta\\tda\tx\\ny\\\\\n"
        );
        assert_eq!(
            line(&delivered(8, "\x1b")),
            "8\t?\tnot a chat message, 1 bytes: \\\\x1b\n"
        );
    }

    #[actix::test]
    async fn a_closed_output_is_told_once() {
        let (told, mut printed) = watch::channel(Printed::default());
        let printer = Printer::new(Broken, told, mpsc::channel(1).0).start();
        for index in 1..3 {
            printer
                .send(DeliveredBatch(Arc::new(vec![delivered(index, "x")])))
                .await
                .unwrap();
        }
        printer.send(Flush).await.unwrap();

        let printed = printed.borrow_and_update().clone();
        assert_eq!(printed.failed.unwrap().kind(), io::ErrorKind::BrokenPipe);
        assert_eq!(printed.through, 0);
    }
}
