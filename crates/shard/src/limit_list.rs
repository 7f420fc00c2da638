//! Builds the list of limits that the commands of a batch or message refer to by index.

/// Only this many of the newest limits are compared, so that a list takes linear time. A repeated limit only takes space.
const COMPARED_MAX: usize = 256;

/// The index of `limit` in `limits`, to which it is appended if it is new.
pub fn limit_index<T: Clone + PartialEq>(limits: &mut Vec<T>, limit: &T) -> u32 {
    let known = (0..limits.len()).rev().take(COMPARED_MAX).find(|&index| limits[index] == *limit);
    let index = known.unwrap_or_else(|| {
        limits.push(limit.clone());
        limits.len() - 1
    });
    u32::try_from(index).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_names_its_limit_however_many_there_are() {
        for (distinct, listed) in [(3, 3), (COMPARED_MAX, COMPARED_MAX), (500, 1_000)] {
            let mut limits = Vec::new();
            for limit in (0..1_000).map(|nth| nth % distinct) {
                let index = limit_index(&mut limits, &limit);
                assert_eq!(limits[index as usize], limit);
            }
            assert_eq!(limits.len(), listed);
        }
    }
}
