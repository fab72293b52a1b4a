//! Replaces the ports in the documents with ports specific to this run, so that two runs do not collide.

use anyhow::Result;
use test_support::free_ports;

/// The number of ports in each range that documents may use: 7000 to 7019, and 8000 to 8019.
const PORTS_PER_RANGE: u16 = 20;
const FIRST_DOCUMENT_PORTS: [u16; 2] = [7000, 8000];

/// Maps the port numbers that appear in the documents to ports that are free during this test run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PortMap {
    base_port: u16,
}

impl PortMap {
    /// Chooses a range of free ports.
    pub(crate) fn with_free_ports() -> Result<Self> {
        let ports = free_ports(usize::from(2 * PORTS_PER_RANGE))?;
        Ok(Self {
            base_port: ports[0],
        })
    }

    /// The free port that replaces port 7001, the first node's port in the documents.
    pub(crate) fn first_node_port(self) -> u16 {
        self.base_port + 1
    }

    /// Returns `text` with each port number from the documents' ranges replaced by the corresponding free port.
    pub(crate) fn replace_ports(self, text: &str) -> String {
        let mut mapped = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
            let word = &rest[start..];
            let len = word
                .find(|c: char| !c.is_ascii_alphanumeric())
                .unwrap_or(word.len());
            mapped.push_str(&rest[..start]);
            match self.map_port(&word[..len]) {
                Some(port) => mapped.push_str(&port.to_string()),
                None => mapped.push_str(&word[..len]),
            }
            rest = &word[len..];
        }
        mapped.push_str(rest);
        mapped
    }

    fn map_port(self, word: &str) -> Option<u16> {
        let port: u16 = word.parse().ok()?;
        (0..).zip(FIRST_DOCUMENT_PORTS).find_map(|(n, named)| {
            let place = port
                .checked_sub(named)
                .filter(|place| *place < PORTS_PER_RANGE)?;
            Some(self.base_port + n * PORTS_PER_RANGE + place)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_document_ports_are_remapped() {
        let ports = PortMap { base_port: 10_040 };
        assert_eq!(
            ports.replace_ports("1=127.0.0.1:7001,2=[::1]:7019/8000 7020 x7001 17001 7001, ü 8001"),
            "1=127.0.0.1:10041,2=[::1]:10059/10060 7020 x7001 17001 10041, ü 10061"
        );
    }
}
