//! A delegation macro for state types that wrap a store.

/// Implements the listed methods of [`AnyStore`](super::store::AnyStore) by forwarding to a field.
macro_rules! forward {
    ($field:ident: $($method:ident),+) => {
        $(forward!(@$method $field);)+
    };
    (@deadline $field:ident) => {
        fn deadline(&self) -> Option<i64> {
            self.$field.deadline()
        }
    };
    (@expiry $field:ident) => {
        fn expiry(&self) -> Option<i64> {
            self.$field.expiry()
        }
    };
    (@reserved_bytes $field:ident) => {
        fn reserved_bytes(&self) -> usize {
            self.$field.reserved_bytes()
        }
    };
    (@knows_changes $field:ident) => {
        fn knows_changes(&self) -> bool {
            self.$field.knows_changes()
        }
    };
    (@early_bytes $field:ident) => {
        fn early_bytes(&self) -> usize {
            self.$field.early_bytes()
        }
    };
    (@save $field:ident) => {
        fn save(&mut self) -> Option<Vec<u8>> {
            self.$field.save()
        }
    };
    (@finish_restore $field:ident) => {
        fn finish_restore(&mut self) {
            self.$field.finish_restore();
        }
    };
}
pub(crate) use forward;
