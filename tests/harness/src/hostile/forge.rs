//! Builds frames that no correct node would send, byte by byte: a header and a MessagePack body.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_bytes::ByteBuf;

/// The numbers that identify each kind of frame in a frame's header.
pub mod kind {
    pub const HELLO: u8 = 1;
    pub const WELCOME: u8 = 2;
    pub const REFUSE: u8 = 3;
    pub const SNAPSHOT_HELLO: u8 = 4;
    pub const CONFIRM: u8 = 6;
    pub const VISIT: u8 = 7;
    pub const APPEND_ENTRIES: u8 = 16;
    pub const HEARTBEAT: u8 = 17;
    pub const HEARTBEAT_RESPONSE: u8 = 18;
    pub const REQUEST_VOTE: u8 = 32;
    pub const VOTE_RESPONSE: u8 = 33;
    pub const APPEND_ACCEPTED: u8 = 34;
    pub const ANSWERS: u8 = 49;
    pub const SNAPSHOT_OFFER: u8 = 64;
    pub const SNAPSHOT_WANTED: u8 = 65;
    pub const SNAPSHOT_CHUNK: u8 = 66;
}

/// The length of a frame's header in bytes.
pub const HEADER_LEN: usize = 24;
/// The timeout for network operations that a node should complete immediately. It is below the 30 s after which a
/// node closes an idle connection, so that this does not count as a refusal.
const IO_TIMEOUT: Duration = Duration::from_secs(25);

/// A builder for a MessagePack frame body.
#[derive(Clone, Debug, Default)]
pub struct Body(pub Vec<u8>);

impl Body {
    /// Starts a body that is an array of `len` values.
    #[must_use]
    pub fn array(len: u32) -> Self {
        Self::default().list(len)
    }

    pub fn list(mut self, len: u32) -> Self {
        self.0.push(0xdd);
        self.0.extend(len.to_be_bytes());
        self
    }

    pub fn push_uint(mut self, number: u64) -> Self {
        self.0.push(0xcf);
        self.0.extend(number.to_be_bytes());
        self
    }

    pub fn uints(self, numbers: &[u64]) -> Self {
        numbers
            .iter()
            .fold(self, |body, number| body.push_uint(*number))
    }

    pub fn push_bytes(mut self, bytes: &[u8]) -> Self {
        self.0.push(0xc6);
        self.0.extend((bytes.len() as u32).to_be_bytes());
        self.0.extend(bytes);
        self
    }

    /// Appends `bytes`, or nil if they are empty.
    pub fn push_bytes_or_nil(mut self, bytes: &[u8]) -> Self {
        if bytes.is_empty() {
            self.0.push(0xc0);
            return self;
        }
        self.push_bytes(bytes)
    }

    pub fn push_str(mut self, text: &str) -> Self {
        self.0.push(0xdb);
        self.0.extend((text.len() as u32).to_be_bytes());
        self.0.extend(text.as_bytes());
        self
    }

    pub fn push_bool(mut self, is: bool) -> Self {
        self.0.push(if is { 0xc3 } else { 0xc2 });
        self
    }

    /// Appends nil inside `deep` nested arrays.
    pub fn push_nested_arrays(mut self, deep: usize) -> Self {
        self.0.extend(std::iter::repeat_n(0x91, deep));
        self.0.push(0xc0);
        self
    }

    /// Wraps the body in a frame with a valid header.
    pub fn to_frame(&self, kind: u8) -> Vec<u8> {
        encode(frame_version(kind), kind, self.0.len() as u32, &self.0)
    }
}

/// Returns the protocol version for the header of a frame of this kind.
fn frame_version(kind: u8) -> u8 {
    u8::from(kind >= kind::APPEND_ENTRIES)
}

/// Builds a frame with arbitrary header fields and a valid checksum.
pub fn encode(version: u8, kind: u8, len: u32, body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_LEN + body.len());
    frame.extend(b"rAFt");
    frame.extend([version, kind, 0, 0]);
    frame.extend(0_u64.to_be_bytes());
    frame.extend(len.to_be_bytes());
    let sum = crc32c::crc32c_append(crc32c::crc32c(&frame), body);
    frame.extend(sum.to_be_bytes());
    frame.extend(body);
    frame
}

/// The body of a `Hello` or `Welcome` handshake frame, in which a node identifies itself.
#[derive(Clone, Debug)]
pub struct Handshake {
    pub version_range: (u64, u64),
    /// The cluster id. Empty if the cluster has not formed yet.
    pub cluster_id: Vec<u8>,
    pub from: u64,
    pub to: u64,
    pub incarnation: Vec<u8>,
    pub start_count: u64,
    pub run_id: u64,
    /// The incarnation (the id of the data folder) that the sender has recorded for the receiver.
    pub receiver_incarnation: Vec<u8>,
    /// The sender's durable term, and the term and index of its last entry.
    pub durable_position: [u64; 3],
    pub members: Vec<u64>,
    pub address: String,
    pub extension_bytes: Vec<u8>,
}

type HandshakeFields = (
    u64,
    u64,
    Option<ByteBuf>,
    u64,
    u64,
    ByteBuf,
    u64,
    u64,
    Option<ByteBuf>,
    u64,
    u64,
    u64,
    Vec<u64>,
    String,
    ByteBuf,
);

impl Handshake {
    /// Builds a handshake from node 3 to `to`, with a made-up cluster id and incarnations.
    pub fn with_fake_identity(to: u64) -> Self {
        Self {
            version_range: (1, 1),
            cluster_id: vec![1; 16],
            from: 3,
            to,
            incarnation: vec![2; 16],
            start_count: 1,
            run_id: 1,
            receiver_incarnation: vec![3; 16],
            durable_position: [0; 3],
            members: vec![1, 2, 3],
            address: String::new(),
            extension_bytes: Vec::new(),
        }
    }

    /// Encodes the handshake as a frame of the given kind.
    pub fn to_frame(&self, kind: u8) -> Vec<u8> {
        let body = Body::array(15)
            .uints(&[self.version_range.0, self.version_range.1])
            .push_bytes_or_nil(&self.cluster_id)
            .uints(&[self.from, self.to])
            .push_bytes(&self.incarnation)
            .uints(&[self.start_count, self.run_id])
            .push_bytes_or_nil(&self.receiver_incarnation)
            .uints(&self.durable_position)
            .list(self.members.len() as u32)
            .uints(&self.members)
            .push_str(&self.address)
            .push_bytes(&self.extension_bytes);
        body.to_frame(kind)
    }

    /// Builds the `Confirm` frame that echoes the nonce of this `Welcome`.
    pub fn confirm_frame(&self) -> Result<Vec<u8>> {
        let number = self
            .extension_bytes
            .first_chunk()
            .context("no number to confirm")?;
        let body = Body::array(1).push_uint(u64::from_be_bytes(*number));
        Ok(body.to_frame(kind::CONFIRM))
    }

    /// Parses the body of a handshake frame. Fails if it has no cluster id.
    pub fn decode(body: &[u8]) -> Result<Self> {
        let fields: HandshakeFields = rmp_serde::from_slice(body).context("an introduction")?;
        let (
            min,
            max,
            cluster,
            from,
            to,
            incarnation,
            start_count,
            run_id,
            known,
            term,
            last_term,
            last_index,
            members,
            address,
            extra,
        ) = fields;

        Ok(Self {
            version_range: (min, max),
            cluster_id: cluster.context("no cluster id")?.into_vec(),
            from,
            to,
            incarnation: incarnation.into_vec(),
            start_count,
            run_id,
            receiver_incarnation: known.map(ByteBuf::into_vec).unwrap_or_default(),
            durable_position: [term, last_term, last_index],
            members,
            address,
            extension_bytes: extra.into_vec(),
        })
    }
}

/// Connects, and sets read and write timeouts.
pub fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, IO_TIMEOUT).context("connect")?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Reads the next frame, and returns its kind and body.
pub fn read_frame(stream: &mut TcpStream) -> Result<(u8, Vec<u8>)> {
    let mut header = [0; HEADER_LEN];
    stream.read_exact(&mut header).context("a frame's header")?;
    ensure!(&header[..4] == b"rAFt", "received a malformed frame");
    let len = u32::from_be_bytes([header[16], header[17], header[18], header[19]]);
    let mut body = vec![0; len as usize];
    stream.read_exact(&mut body).context("a frame's body")?;
    Ok((header[5], body))
}

/// Sends `bytes` and ignores errors, because the node may close the connection before it has read them all.
pub fn send(stream: &mut TcpStream, bytes: &[u8]) {
    let _ = stream.write_all(bytes);
}

/// Reads until the node closes the connection, and returns the received bytes.
pub fn read_to_eof(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let started = Instant::now();
    let mut received = Vec::new();
    let mut buffer = vec![0; 16 << 10];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(len) if started.elapsed() < IO_TIMEOUT => received.extend(&buffer[..len]),
            Ok(_) => bail!("the node keeps sending"),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => break,
            Err(error) => return Err(error).context("wait for the connection to close"),
        }
    }
    let _ = stream.shutdown(Shutdown::Both);
    Ok(received)
}
