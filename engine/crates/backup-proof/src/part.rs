//! Divides tables and layers among verifications, so that each has its turn. Pure.

use std::str::FromStr;

use crate::budget::hash_of;

/// One of several parts of about equal numbers of things, written `K/N`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part {
    /// From 1 to `count`.
    number: u32,
    count: u32,
}

impl Part {
    /// Whether the thing with this name belongs to the part. The answer does not depend on which other things exist, so none
    /// misses its turn when others come and go.
    pub(crate) fn has(self, name: &str) -> bool {
        hash_of(name) % self.count == self.number - 1
    }
}

impl FromStr for Part {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Part, Self::Err> {
        text.split_once('/')
            .and_then(|(number, count)| Some(Part { number: number.parse().ok()?, count: count.parse().ok()? }))
            .filter(|part| (1..=part.count).contains(&part.number))
            .ok_or("expected K/N with K from 1 to N, as in 2/4")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_parsed() {
        assert_eq!(Ok(Part { number: 4, count: 4 }), "4/4".parse());
        for text in ["", "1", "0/4", "5/4", "0/0", "1/0", "-1/4", "1/2/3"] {
            assert!(text.parse::<Part>().is_err(), "{text}");
        }
    }

    #[test]
    fn each_name_is_in_one_part_and_parts_are_even() {
        for count in [1, 4, 28] {
            let parts = || (1..=count).map(|number| Part { number, count });
            let names: Vec<String> = (0..200 * count).map(|index| format!("5/{}", 16384 + 4 * index)).collect();
            assert!(names.iter().all(|name| parts().filter(|part| part.has(name)).count() == 1));
            assert!(parts().all(|part| (140..260).contains(&names.iter().filter(|name| part.has(name)).count())));
        }
    }
}
