//! Subscriptions that report what happened at each entry.
