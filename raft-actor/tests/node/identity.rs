//! Nodes that are replaced, have moved, or have lost the right to connect.
