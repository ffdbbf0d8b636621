//! Tells a reader that its long answer is making progress, so that the reader's deadline moves.

use std::time::Duration;

use driver::Task;
use prometheus_client::metrics::counter::Counter;
use wire::page::PageMessage;

use crate::{owner::Owner, server::Session};

/// Well below the time that readers wait for the next part of an answer.
const INTERVAL: Duration = Duration::from_secs(1);

/// No more is sent after 15 minutes. The loads may be those of other requests, while this one is stuck.
const INTERVALS_MAX: u32 = 900;

/// Sends empty parts of an answer until it is dropped, but only while layers are being loaded: a request that waits for a hung
/// store or disk must still run into its deadline.
pub struct Working(Option<Task<()>>);

impl Working {
    /// `empty_part` is a part of the answer that has no entries, and is not the last.
    pub fn begin(owner: &Owner, session: &Session, empty_part: PageMessage<'static>) -> Working {
        let (loads, outbox) = (owner.process.metrics.layer_loads.clone(), session.outbox.clone());
        Working(Some(driver::spawn(while_growing(loads, INTERVAL, move || outbox.push(&empty_part)))))
    }
}

async fn while_growing(count: Counter, interval: Duration, tell: impl Fn()) {
    for _ in 0..INTERVALS_MAX {
        let before = count.get();
        driver::sleep(interval).await;
        if count.get() != before {
            tell();
        }
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        if let Some(task) = self.0.take() {
            task.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, rc::Rc};

    use super::*;

    #[test]
    fn reader_hears_of_loads_but_not_of_a_standstill() {
        driver::run_core(async {
            let (loads, told, interval) = (Counter::default(), Rc::new(Cell::new(0)), Duration::from_millis(2));
            let counted = told.clone();
            let task = driver::spawn(while_growing(loads.clone(), interval, move || counted.update(|count| count + 1)));
            for (load, expected) in [(0, 0), (3, 1), (0, 1), (1, 2)] {
                loads.inc_by(load);
                for _ in 0..5 {
                    driver::sleep(interval).await;
                }
                assert_eq!(expected, told.get());
            }
            task.cancel();
        })
        .unwrap();
    }
}
