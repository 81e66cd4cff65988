//! What earlier releases stored, sent and offered still works.

mod rolling;
