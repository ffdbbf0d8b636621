//! Runs futures on a simulated clock, in an order that follows from their sleeps and wake-ups alone.
//!
//! Knows nothing about page servers: a [`Process`] is only a group of tasks that die, stand still and wake together.

use std::{
    cell::{Cell, RefCell},
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

/// Simulated time since the start of the run. A quick request to object storage takes a few ticks.
pub type Ticks = u64;

/// What the tasks of one process share.
#[derive(Default)]
pub struct Process {
    has_ended: Cell<bool>,
    frozen_until: Cell<Ticks>,
    /// Tasks that wait in [`Tasks::until`].
    waiting: RefCell<Vec<usize>>,
}

impl Process {
    pub fn is_running(&self) -> bool {
        !self.has_ended.get()
    }

    /// No task of the process is polled again.
    pub fn end(&self) {
        self.has_ended.set(true);
    }

    /// No task of the process is polled before `until`.
    pub fn freeze(&self, until: Ticks) {
        self.frozen_until.set(until);
    }
}

struct Task {
    /// `None` for a task that no fault can stop.
    process: Option<Rc<Process>>,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

/// All tasks of a run. A task may be polled early: sleeps and waits check their conditions again.
#[derive(Default)]
pub struct Tasks {
    now: Cell<Ticks>,
    /// By number, which is never reused; `None` while the task is polled, and after its end.
    tasks: RefCell<Vec<Option<Task>>>,
    current: Cell<usize>,
    ready: RefCell<VecDeque<usize>>,
    timers: RefCell<BinaryHeap<Reverse<(Ticks, usize)>>>,
}

impl Tasks {
    pub fn now(&self) -> Ticks {
        self.now.get()
    }

    pub fn spawn(&self, process: Option<&Rc<Process>>, future: impl Future<Output = ()> + 'static) {
        let mut tasks = self.tasks.borrow_mut();
        self.ready.borrow_mut().push_back(tasks.len());
        tasks.push(Some(Task { process: process.cloned(), future: Box::pin(future) }));
    }

    pub async fn sleep(&self, duration: Ticks) {
        let deadline = self.set_timer(duration);
        poll_fn(|_| if self.now() >= deadline { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Waits until `condition` holds. It is checked after each [`Tasks::wake`] of `process`.
    pub async fn until(&self, process: &Process, condition: impl Fn() -> bool) {
        poll_fn(|_| {
            if condition() {
                return Poll::Ready(());
            }
            let mut waiting = process.waiting.borrow_mut();
            if !waiting.contains(&self.current.get()) {
                waiting.push(self.current.get());
            }
            Poll::Pending
        })
        .await;
    }

    /// Like [`Tasks::until`], but waits at most for `duration`.
    pub async fn until_or(&self, process: &Process, duration: Ticks, condition: impl Fn() -> bool) {
        let deadline = self.set_timer(duration);
        self.until(process, || self.now() >= deadline || condition()).await;
    }

    pub fn wake(&self, process: &Process) {
        self.ready.borrow_mut().extend(process.waiting.borrow_mut().drain(..));
    }

    /// Advances the clock to the next task that is due, and polls it. Returns its number; `None` if no task will ever be due.
    pub fn step(&self) -> Option<usize> {
        let ready = self.ready.borrow_mut().pop_front();
        let number = ready.or_else(|| {
            let Reverse((at, number)) = self.timers.borrow_mut().pop()?;
            self.now.set(at);
            Some(number)
        })?;
        let task = self.tasks.borrow_mut()[number].take();
        if let Some(mut task) = task.filter(|task| task.process.as_ref().is_none_or(|process| process.is_running())) {
            self.current.set(number);
            let frozen_until = task.process.as_ref().map_or(0, |process| process.frozen_until.get());
            if frozen_until > self.now() {
                self.set_timer(frozen_until - self.now());
            } else if task.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                return Some(number);
            }
            self.tasks.borrow_mut()[number] = Some(task);
        }
        Some(number)
    }

    /// Drops all tasks. They hold references to the world that holds them, which would otherwise never be freed.
    pub fn clear(&self) {
        drop(self.tasks.take());
    }

    fn set_timer(&self, duration: Ticks) -> Ticks {
        let deadline = self.now() + duration;
        self.timers.borrow_mut().push(Reverse((deadline, self.current.get())));
        deadline
    }
}
