//! Shortens the findings of sources, because a problem of many tenants has a finding for each of their tables. The
//! metrics count the findings before that. This file does no I/O.

use std::collections::HashMap;

use super::held::LOGGED_MAX;
use crate::error::finding::Finding;

/// At most this many outages with the same remedy are listed. Warnings have room for all named rows of one table.
const OUTAGES_MAX: usize = 3;

/// Keeps only the first few of the sources' findings that have the same remedy. The last of those says how many are left
/// out. A statement for one table is a remedy of its own, so none is lost.
pub(crate) fn grouped<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Finding> {
    let (mut groups, mut places) = (Vec::<Vec<Finding>>::new(), HashMap::new());
    for finding in findings {
        let place =
            *places.entry((finding.item, finding.is_error(), &finding.remedy)).or_insert(groups.len());
        match groups.get_mut(place).filter(|_| finding.item == "source") {
            Some(group) => group.push(finding.clone()),
            None => groups.push(vec![finding.clone()]),
        }
    }
    groups.into_iter().flat_map(shortened).collect()
}

fn shortened(mut group: Vec<Finding>) -> Vec<Finding> {
    let listed_max = if group.iter().any(Finding::is_error) { OUTAGES_MAX } else { LOGGED_MAX };
    let left_out = group.len().saturating_sub(listed_max);
    group.truncate(listed_max);
    if let Some(last) = group.last_mut().filter(|_| left_out > 0) {
        last.text += &format!(" (and {left_out} more, not listed here)");
    }
    group
}
