//! Replaces the ports in the documents with ports specific to this run, so that two runs do not collide.

use anyhow::Result;
use processes::free_ports;

/// The number of ports in each range that documents may use: 7000 to 7019, and 8000 to 8019.
const RANGE_LEN: u16 = 20;
const RANGE_STARTS: [u16; 2] = [7000, 8000];

/// Maps the ports in the documents to the ports of this run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    base: u16,
}

impl Ports {
    /// Chooses a range of free ports.
    pub(crate) fn free() -> Result<Self> {
        let ports = free_ports(usize::from(2 * RANGE_LEN))?;
        Ok(Self { base: ports[0] })
    }

    /// The port to which 7001 is mapped.
    pub(crate) fn first(self) -> u16 {
        self.base + 1
    }

    /// Replaces each port number of the documents in `text` with the mapped one.
    pub(crate) fn mapped(self, text: &str) -> String {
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
        (0..).zip(RANGE_STARTS).find_map(|(n, named)| {
            let place = port.checked_sub(named).filter(|place| *place < RANGE_LEN)?;
            Some(self.base + n * RANGE_LEN + place)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_document_ports_are_remapped() {
        let ports = Ports { base: 10_040 };
        assert_eq!(
            ports.mapped("1=127.0.0.1:7001,2=[::1]:7019/8000 7020 x7001 17001 7001, ü 8001"),
            "1=127.0.0.1:10041,2=[::1]:10059/10060 7020 x7001 17001 10041, ü 10061"
        );
    }
}
