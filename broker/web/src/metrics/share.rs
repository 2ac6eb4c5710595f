//! Metrics of this broker's deliveries to share groups.

use streamgauge_node::services::Broker;

use super::families as f;
use super::text::Text;

pub fn write(text: &mut Text<'_>, broker: &Broker) {
    let share = &broker.share_partitions;
    let meters = share.meters();
    text.family(&f::SHARE_ACKNOWLEDGED);
    for (kind, count) in meters.acknowledged() {
        text.value(&[kind.into()], count);
    }
    for (family, value) in [
        (&f::SHARE_ACQUIRED, meters.acquired.get()),
        (&f::SHARE_EXPIRED, meters.expired.get()),
        (&f::SHARE_EXHAUSTED, meters.exhausted.get()),
        (&f::SHARE_DELETED, meters.deleted.get()),
        (&f::SHARE_DEAD_LETTERS, meters.dead_letters.get()),
        (&f::SHARE_DROPPED, meters.dead_letters_dropped.get()),
        (
            &f::SHARE_DEAD_LETTER_ERRORS,
            meters.dead_letter_errors.get(),
        ),
        (&f::SHARE_STATE_WRITES, meters.state_writes.get()),
        (&f::SHARE_STATE_ERRORS, meters.state_errors.get()),
        (&f::SHARE_SESSIONS, share.session_count() as u64),
        (&f::SHARE_PARTITIONS, share.loaded_count() as u64),
    ] {
        text.family(family);
        text.value(&[], value);
    }
}
