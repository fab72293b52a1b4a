//! Nodes that run but cannot serve: they are stuck, far behind, or too old.
