//! Jobs that see nothing say so.
