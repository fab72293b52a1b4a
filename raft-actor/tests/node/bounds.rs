//! Limits on the memory, disk space and traffic of a node.
