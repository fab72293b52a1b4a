//! Replaces the ports in the documents with ports specific to this run, so that two runs do not collide.

use anyhow::Result;
use processes::free_ports;

/// Of 70xx and of 80xx as many as documents may name: from 7000 to 7019, and from 8000 to 8019.
const EACH: u16 = 20;
const NAMED: [u16; 2] = [7000, 8000];

/// Where the documents' ports are in this run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    base: u16,
}

impl Ports {
    /// Ports that nobody listens on.
    pub(crate) fn free() -> Result<Self> {
        let ports = free_ports(usize::from(2 * EACH))?;
        Ok(Self { base: ports[0] })
    }

    /// Where 7001 is.
    pub(crate) fn first(self) -> u16 {
        self.base + 1
    }

    /// `text` with its ports moved: each number of four digits that is one of them.
    pub(crate) fn moved(self, text: &str) -> String {
        let mut moved = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
            let word = &rest[start..];
            let len = word
                .find(|c: char| !c.is_ascii_alphanumeric())
                .unwrap_or(word.len());
            moved.push_str(&rest[..start]);
            match self.of(&word[..len]) {
                Some(port) => moved.push_str(&port.to_string()),
                None => moved.push_str(&word[..len]),
            }
            rest = &word[len..];
        }
        moved.push_str(rest);
        moved
    }

    fn of(self, word: &str) -> Option<u16> {
        let port: u16 = word.parse().ok()?;
        (0..).zip(NAMED).find_map(|(n, named)| {
            let place = port.checked_sub(named).filter(|place| *place < EACH)?;
            Some(self.base + n * EACH + place)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_of_the_documents_are_moved_and_nothing_else() {
        let ports = Ports { base: 10_040 };
        assert_eq!(
            ports.moved("1=127.0.0.1:7001,2=[::1]:7019/8000 7020 x7001 17001 7001, ü 8001"),
            "1=127.0.0.1:10041,2=[::1]:10059/10060 7020 x7001 17001 10041, ü 10061"
        );
    }
}
