//! Combines the logs of several tasks or nodes.

use std::collections::BTreeMap;

use futures_util::{
    StreamExt,
    future::join_all,
    stream::{self, BoxStream},
};

use super::{LogItem, LogOptions};

/// Merges sources that are each in order of time, holding one item of each.
///
/// Followed sources are read as their lines arrive, because a quiet one would hold up all others.
pub(crate) fn merge(
    mut sources: Vec<BoxStream<'static, LogItem>>,
    options: LogOptions,
) -> BoxStream<'static, LogItem> {
    if sources.len() == 1 {
        return sources.remove(0);
    }
    if options.follow {
        return stream::select_all(sources).boxed();
    }

    let merge = Merge {
        unread: sources.into_iter().enumerate().collect(),
        heads: BTreeMap::new(),
    };
    stream::unfold(merge, Merge::next).boxed()
}

struct Merge {
    /// The sources whose next item is not known yet, with their numbers.
    unread: Vec<(usize, BoxStream<'static, LogItem>)>,
    /// The other sources and their next items, by that item's time and the source's number.
    heads: BTreeMap<(u64, usize), (LogItem, BoxStream<'static, LogItem>)>,
}

impl Merge {
    async fn next(mut self) -> Option<(LogItem, Self)> {
        // All at once, so that the timeouts of silent nodes do not add up.
        let items = join_all(self.unread.iter_mut().map(|(_, source)| source.next())).await;
        for ((number, source), item) in self.unread.drain(..).zip(items) {
            let Some(item) = item else { continue };
            let at_ns = match &item {
                LogItem::Line(line) => line.at_ns,
                LogItem::Gap { .. } => 0,
            };
            self.heads.insert((at_ns, number), (item, source));
        }

        let ((_, number), (item, source)) = self.heads.pop_first()?;
        self.unread.push((number, source));
        Some((item, self))
    }
}
