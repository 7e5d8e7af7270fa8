//! The thread that runs a host's commands, ticks and rounds.
//!
//! Missed ticks are not made up for: a process that was paused would otherwise start elections at once. If a `Fatal`
//! error or a panic ends the thread, the mailbox has the reason.

use super::clock::Clock;
use super::error::Fatal;
use super::host::Host;
use super::mailbox::{Command, Mailbox};
use super::options::OUTBOX_BYTES_MAX;
use super::out::Out;
use super::responder::Responder;
use crate::locks::lock;
use crate::memory;
use crate::watchdog;
use std::io;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::{mpsc, Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The time between the ticks of an idle host that `is_alone`. After any command, the next tick comes as usual.
const LONE_TICK: Duration = Duration::from_secs(1);

/// Run something on a host. A panic of the Raft core becomes a `Fatal` error.
pub fn guarded<T>(run: impl FnOnce() -> Result<T, Fatal>) -> Result<T, Fatal> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        if let Some(fatal) = panic.downcast_ref::<Fatal>() {
            return Err(fatal.clone());
        }
        let text = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
            .unwrap_or_else(|| "a panic without a text".to_owned());
        Err(Fatal::Broken(text))
    })
}

/// The running thread, and the channel that returns the host after an orderly end.
type Thread<R> = (JoinHandle<()>, mpsc::Receiver<Option<Host<R>>>);

pub struct Runner<R: Responder> {
    pub mailbox: Arc<Mailbox<R>>,
    /// The host before `start` and after an orderly end.
    host: Mutex<Option<Host<R>>>,
    thread: Mutex<Option<Thread<R>>>,
    tick: Duration,
}

impl<R: Responder> Runner<R> {
    pub fn new(host: Host<R>, clock: Clock) -> io::Result<Runner<R>> {
        let mailbox = Arc::new(Mailbox::new(&host.options, clock)?);
        let tick = Duration::from_millis(host.options.tick_ms);
        Ok(Runner { mailbox, host: Mutex::new(Some(host)), thread: Mutex::default(), tick })
    }

    pub fn start(&self) -> Result<(), String> {
        let mut thread = lock(&self.thread);
        let Some(host) = lock(&self.host).take() else {
            return Err("the host was started before".to_owned());
        };
        let (sender, receiver) = mpsc::channel();
        let mailbox = self.mailbox.clone();
        let tick = self.tick;
        let run = move || {
            *lock(&mailbox.host) = Some(host);
            let reason = guarded(|| run(&mailbox, tick)).err().unwrap_or(Fatal::Stopped);
            let mut host = lock(&mailbox.host).take();
            if let Some(host) = &mut host {
                mailbox.publish(host.out());
            }
            let whole = reason == Fatal::Stopped;
            mailbox.fail(reason);
            if let Some(host) = &mut host {
                host.log.join_spare();
            }
            // After an error the host must not be used.
            let _ = sender.send(host.filter(|_| whole));
        };
        let handle = std::thread::Builder::new()
            .name("flotta-raft".to_owned())
            .spawn(run)
            .map_err(|error| format!("the host's thread cannot be started: {error}"))?;
        *thread = Some((handle, receiver));
        Ok(())
    }

    /// End the thread after its current round. Commands that still wait in the inbox are dropped. False if the thread
    /// does not end in time. Otherwise no thread changes the log's directory any more.
    pub fn stop(&self, timeout: Duration) -> bool {
        let mut thread = lock(&self.thread);
        let Some((handle, receiver)) = thread.take() else {
            // Opening a log can already begin its next segment.
            if let Some(host) = lock(&self.host).as_mut() {
                host.log.join_spare();
            }
            return true;
        };
        self.mailbox.stop();
        match receiver.recv_timeout(timeout) {
            Err(mpsc::RecvTimeoutError::Timeout) => {
                *thread = Some((handle, receiver));
                false
            }
            ended => {
                *lock(&self.host) = ended.ok().flatten();
                let _ = handle.join();
                true
            }
        }
    }

    pub fn reason(&self) -> Option<Fatal> {
        self.mailbox.reason()
    }

    /// Put a command into the inbox, or run it at once if the thread does not run yet.
    pub fn send(&self, command: Command<R>) -> Result<(), Fatal> {
        if let Some(reason) = self.reason() {
            return Err(reason);
        }
        if let Some(host) = lock(&self.host).as_mut() {
            let done = guarded(|| handle(host, command));
            self.mailbox.publish(host.out());
            return done.inspect_err(|reason| self.mailbox.fail(reason.clone()));
        }
        self.mailbox.send(command)
    }

    /// Run something between two rounds, and wait for its result.
    pub fn ask<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Host<R>) -> Result<T, Fatal> + Send + 'static,
    ) -> Result<T, Fatal> {
        let (sender, receiver) = mpsc::channel();
        let task = move |host: &mut Host<R>| {
            let answer = guarded(|| run(host));
            let fatal = answer.as_ref().err().cloned();
            // An error means that the caller no longer waits.
            let _ = sender.send(answer);
            fatal.map_or(Ok(()), Err)
        };
        if self.reason() == Some(Fatal::Stopped) {
            // A stopped host is intact and can still be read.
            let mut host = lock(&self.host);
            let Some(host) = host.as_mut() else { return Err(Fatal::Stopped) };
            guarded(|| task(host))?;
        } else {
            self.send(Command::Task(Box::new(task)))?;
        }
        loop {
            match receiver.recv_timeout(Duration::from_millis(100)) {
                // From here on every caller gets the error, even while the thread is still ending.
                Ok(answer) => return answer.inspect_err(|fatal| self.mailbox.fail(fatal.clone())),
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    // The thread may have ended before it ran this command.
                    if let Some(reason) = self.reason() {
                        return receiver.try_recv().unwrap_or(Err(reason));
                    }
                }
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    return Err(self.reason().unwrap_or(Fatal::Stopped))
                }
            }
        }
    }

    /// Manual mode: run rounds until nothing is ready, and return their number. `now_us` sets the clock.
    pub fn drive(&self, now_us: u64) -> Result<u64, Fatal> {
        if let Some(reason) = self.reason() {
            return Err(reason);
        }
        let mut held = lock(&self.host);
        let Some(host) = held.as_mut() else { return Err(Fatal::Stopped) };
        let clock = &self.mailbox.clock;
        clock.set_us(now_us);
        host.send_commits_if_due(clock.now());
        self.mailbox.note_backlog(host);
        let driven = guarded(|| host.drive(&mut |out| self.mailbox.publish(out)));
        match &driven {
            Ok(_) => {
                self.mailbox.publish(host.out());
                host.delay_commits(|| clock.now());
            }
            // Output that was not published before the simulated crash never left the process.
            Err(reason) => self.mailbox.fail(reason.clone()),
        }
        driven
    }

    /// Manual mode: the time at which `drive` must be called, even if nothing happens.
    pub fn due_us(&self) -> Option<u64> {
        let commits_due_at = lock(&self.host).as_ref().and_then(Host::commits_due_at);
        let due_at = commits_due_at.into_iter().chain(self.mailbox.due_at()).min()?;
        self.mailbox.clock.us_at(due_at)
    }
}

impl<R: Responder> Drop for Runner<R> {
    fn drop(&mut self) {
        self.stop(Duration::from_secs(10));
        // Even if the thread never ran: the links must release the mailbox.
        self.mailbox.fail(Fatal::Stopped);
    }
}

pub(super) fn handle<R: Responder>(host: &mut Host<R>, command: Command<R>) -> Result<(), Fatal> {
    match command {
        Command::Propose(proposals) => host.propose(proposals),
        Command::ProposeDirect(writes) => host.propose_direct(writes),
        Command::ReadDirect(reads) => host.read_direct(reads),
        Command::Step(frames) => frames.iter().for_each(|frame| host.step(frame)),
        Command::Unreachable(node_num) => host.report_unreachable(node_num),
        Command::PartialFrame(node_num) => host.note_partial_frame(node_num),
        Command::Task(task) => return task(host),
    }
    Ok(())
}

fn run<R: Responder>(mailbox: &Mailbox<R>, tick: Duration) -> Result<(), Fatal> {
    let mut next_tick = Instant::now() + tick;
    let mut until = Instant::now();
    let mut released_at = until;
    let publish = &mut |out: &mut Out<R::Answer>| mailbox.publish(out);
    loop {
        let commands = mailbox.wait(until);
        let mut held = lock(&mailbox.host);
        // The I/O thread may have met an error, after which the host must not be used.
        mailbox.reason().map_or(Ok(()), Err)?;
        let host = held.as_mut().ok_or(Fatal::Stopped)?;
        let Some(commands) = commands else { return host.close() };
        let now = Instant::now();
        mailbox.note_backlog(host);
        let stalled = host.backlog_bytes > OUTBOX_BYTES_MAX;
        let is_only_tick = now >= next_tick && commands.is_empty() && !stalled;
        if now >= next_tick {
            next_tick = if now - next_tick > tick { now + tick } else { next_tick + tick };
            if watchdog::blockage().is_some() {
                host.tick_blocked();
            } else if !stalled {
                // While the application leaves so much output unpolled, this host's clock is paused.
                host.tick();
            }
        }
        for command in commands {
            handle(host, command)?;
        }
        host.send_commits_if_due(now);
        host.drive(publish)?;
        publish(host.out());
        host.delay_commits(|| mailbox.clock.now());
        // After a poll has taken the delayed entries that are due, only a tick finds those that are due later.
        let may_rest = is_only_tick && mailbox.due_at().is_none() && host.is_alone();
        let tick_at = if may_rest { next_tick.max(now + LONE_TICK) } else { next_tick };
        until = host.commits_due_at().map_or(tick_at, |at| at.min(tick_at));
        if now >= released_at + memory::RELEASE_EVERY {
            released_at = now;
            memory::release();
        }
    }
}
