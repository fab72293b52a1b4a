//! Deprecated aliases for renamed API items. Applications that use them compile with a warning.
//!
//! Invariant: nothing else in this repository uses them, except for the programs in `tests/released`.

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{
    BoundListener, ConnectionAttempt, DiskState, INQUIRY_ANSWER_LEN_MAX, INQUIRY_LEN_MAX, Inquiry,
    InquiryError, JoiningListener, KnownMember, Limits, ListenError, LocalNode, PeerCertificate,
    StopListener, Tls, inquire,
};

// Enums are re-exported under their old names, without a warning: with a type alias, `use raft_net::Ending::Closed`
// would not compile.
pub use crate::{DisconnectReason as Ending, InquiryError as VisitError};

/// The old name of [`ConnectionAttempt`].
#[deprecated(note = "use `ConnectionAttempt`")]
pub type Dialled = ConnectionAttempt;

/// The old name of [`DiskState`].
#[deprecated(note = "use `DiskState`")]
pub type Held = DiskState;

/// The old name of [`KnownMember`].
#[deprecated(note = "use `KnownMember`")]
pub type Known = KnownMember;

/// The old name of [`LocalNode`].
#[deprecated(note = "use `LocalNode`")]
pub type Local = LocalNode;

/// The old name of [`PeerCertificate`].
#[deprecated(note = "use `PeerCertificate`")]
pub type Shown = PeerCertificate;

/// The old name of [`StopListener`].
#[deprecated(note = "use `StopListener`")]
pub type Stop = StopListener;

/// The old name of the [`StopListener`] value, for use in expressions.
#[allow(non_upper_case_globals)]
#[deprecated(note = "use `StopListener`")]
pub const Stop: StopListener = StopListener;

/// The old name of [`Inquiry`].
#[deprecated(note = "use `Inquiry`")]
pub type Visit = Inquiry;

/// The old name of [`JoiningListener`].
#[deprecated(note = "use `JoiningListener`")]
pub type Visited = JoiningListener;

/// The old name of [`INQUIRY_LEN_MAX`].
#[deprecated(note = "use `INQUIRY_LEN_MAX`")]
pub const VISIT_LEN_MAX: usize = INQUIRY_LEN_MAX;

/// The old name of [`INQUIRY_ANSWER_LEN_MAX`].
#[deprecated(note = "use `INQUIRY_ANSWER_LEN_MAX`")]
pub const VISIT_ANSWER_LEN_MAX: usize = INQUIRY_ANSWER_LEN_MAX;

/// The old name of [`inquire`].
///
/// # Errors
/// Those of [`inquire`].
#[deprecated(note = "use `inquire`")]
pub async fn visit(
    address: &str,
    data: Bytes,
    tls: Option<&Tls>,
    limits: &Limits,
) -> Result<Bytes, InquiryError> {
    inquire(address, data, tls, limits).await
}

impl BoundListener {
    /// The old name of [`start_joining`](Self::start_joining).
    ///
    /// # Errors
    /// Those of [`start_joining`](Self::start_joining).
    #[doc(hidden)]
    #[deprecated(note = "use `start_joining`")]
    pub fn visited(
        self,
        tls: Option<Tls>,
        limits: Limits,
        visits: mpsc::Sender<Inquiry>,
        dialled: mpsc::Sender<ConnectionAttempt>,
    ) -> Result<JoiningListener, ListenError> {
        self.start_joining(tls, limits, visits, dialled)
    }
}

impl LocalNode {
    /// The old name of [`disk_state`](Self::disk_state).
    #[doc(hidden)]
    #[deprecated(note = "use `disk_state`")]
    #[must_use]
    pub fn held(&self) -> DiskState {
        self.disk_state()
    }
}
