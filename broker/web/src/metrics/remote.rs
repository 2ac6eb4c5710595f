//! Tiered storage: what this broker's partitions have in the store, and how the store serves it.

use streamgauge_cluster::cluster::node::Node;
use streamgauge_replica::topics::TopicHandle;

use super::families as f;
use super::text::Text;

pub fn write(text: &mut Text<'_>, node: &Node) {
    let mut topics = node.topics.all();
    topics.retain(|topic| topic.config().tiering.is_enabled);
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    let sizes = Vec::from_iter(topics.iter().filter_map(|it| Some((&*it.name, sizes(it)?))));
    text.family(&f::REMOTE_BYTES);
    for (topic, sizes) in &sizes {
        text.value(&[(*topic).into()], sizes.remote_bytes);
    }
    text.family(&f::REMOTE_UPLOAD_LAG);
    for (topic, sizes) in &sizes {
        text.value(&[(*topic).into()], sizes.waiting_bytes);
    }
    let status = node.topics.remote_status();
    for (family, value) in [
        (&f::REMOTE_UPLOADED, status.uploaded_bytes.get()),
        (&f::REMOTE_DOWNLOADED, status.downloaded_bytes.get()),
        (&f::REMOTE_ERRORS, status.errors.get()),
        (&f::REMOTE_FAILING, status.failure().is_some().into()),
        (&f::REMOTE_CACHE_BYTES, status.cached_bytes()),
    ] {
        text.family(family);
        text.value(&[], value);
    }
}

#[derive(Default)]
struct Sizes {
    remote_bytes: u64,
    waiting_bytes: u64,
}

/// `None` if this broker leads no partition of the topic.
fn sizes(topic: &TopicHandle) -> Option<Sizes> {
    let mut sizes: Option<Sizes> = None;
    for partition in topic.handles().iter().filter(|it| it.view().is_serving()) {
        let (sizes, log) = (sizes.get_or_insert_default(), partition.view().reader());
        let remote = log.active_remote();
        sizes.remote_bytes += remote.as_ref().map_or(0, |it| it.size_in_bytes());
        if topic.config().tiering.uploads() {
            sizes.waiting_bytes += log.sealed_bytes_after(remote.map_or(0, |it| it.end_offset));
        }
    }
    sizes
}
