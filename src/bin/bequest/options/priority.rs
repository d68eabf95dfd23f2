//! Parses the priorities of members.

use std::collections::BTreeMap;

use super::values;

pub(super) fn priority(text: &str) -> Result<u32, String> {
    values::text(text)?.parse().map_err(|_| format!("expected a priority from 0 (never leads) to {}", u32::MAX))
}

/// Parses a list such as `1=2,3=0`.
pub(super) fn priorities(text: &str) -> Result<BTreeMap<u64, u32>, String> {
    let mut found = BTreeMap::new();
    for pair in values::text(text)?.split(',') {
        let (node, value) =
            pair.split_once('=').ok_or("expected pairs of a node's ID and its priority, such as 1=2,3=0")?;
        let node = values::node_id(node)?;
        if found.insert(node, priority(value)?).is_some() {
            return Err(format!("node {node} has two priorities; give it one"));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_list_reads_as_it_is_typed_or_names_its_fault() {
        let mut random = StdRng::seed_from_u64(136);
        for _ in 0..500 {
            let given = BTreeMap::from_iter(
                (0..random.random_range(1..8)).map(|_| (random.random_range(1..99), random.random())),
            );
            let [equals, comma] = [["=", " = "], [",", ", "]].map(|forms| forms[random.random_range(0..2)]);
            let text =
                Vec::from_iter(given.iter().map(|(node, priority)| format!("{node}{equals}{priority}"))).join(comma);
            for text in [format!("\"{text}\"\r"), format!("{text} # sites"), text] {
                assert_eq!(priorities(&text).as_ref(), Ok(&given), "{text:?}");
            }
        }
        for (text, cause) in
            [("1:2", "pairs"), ("1=2,", "pairs"), ("1=-1", "from 0"), ("1=high", "from 0"), ("1=2,1=3", "two")]
        {
            assert!(priorities(text).is_err_and(|message| message.contains(cause)), "{text}");
        }
    }
}
