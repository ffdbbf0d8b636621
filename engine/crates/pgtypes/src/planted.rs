//! The macro that declares a crate's planted bugs: mistakes that tests switch on, one at a time, to prove that they would be found.

/// Declares the enum `Bug` with the given variants. Scripts name a bug in lower case with hyphens: `AckBeforeFlush` is
/// `ack-before-flush`.
///
/// Only the calling crate's feature `planted-bugs` makes planting possible. No product build has it, and there `Bug::is_planted`
/// costs nothing.
#[macro_export]
macro_rules! planted_bugs {
    ($($bug:ident),+ $(,)?) => {
        /// A bug that can be planted. Where the code asks [`Bug::is_planted`], a comment says what the bug does.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($bug),+
        }

        /// The number of the planted bug. No bug has the first value.
        #[cfg(feature = "planted-bugs")]
        static PLANTED: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(u8::MAX);

        impl Bug {
            /// Plants the bug `name` in this process and returns it; `None` if no bug has that name.
            #[cfg(feature = "planted-bugs")]
            pub fn plant(name: &str) -> Option<Bug> {
                let name = name.replace('-', "");
                let mut all = [$((stringify!($bug), Bug::$bug)),+].into_iter();
                let (_, bug) = all.find(|(known, _)| known.eq_ignore_ascii_case(&name))?;
                PLANTED.store(bug as u8, core::sync::atomic::Ordering::Relaxed);
                Some(bug)
            }

            /// Whether this bug is planted in this process.
            #[cfg(feature = "planted-bugs")]
            pub fn is_planted(self) -> bool {
                PLANTED.load(core::sync::atomic::Ordering::Relaxed) == self as u8
            }

            /// Whether this bug is planted: never, without the feature `planted-bugs`.
            #[cfg(not(feature = "planted-bugs"))]
            pub const fn is_planted(self) -> bool {
                false
            }
        }
    };
}
