//! Tests of many state machines on few threads, and of those that outlive their pool.

use super::*;

/// A state machine that signals each `apply`, and then blocks while the mutex is locked.
struct Stuck(Sender<()>, Arc<Mutex<()>>);

impl StateMachine for Stuck {
    fn apply(&mut self, _index: u64, _command: &Bytes) -> Bytes {
        self.0.send(()).expect("is heard");
        drop(self.1.lock());
        Bytes::new()
    }

    fn query(&self, _query: &[u8]) -> Result<Bytes, MachineError> {
        Ok(Bytes::new())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Err(MachineError::new("has none"))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Err(MachineError::new("takes none"))
    }
}

#[test]
fn a_machine_that_returns_after_its_pool_is_dropped_stops_and_closes_its_queue() {
    let gate = Arc::<Mutex<()>>::default();
    let closed = gate.lock().expect("no panic");
    let (inbox, _inputs) = inbox();
    let pool = Machines::start(2).expect("threads");
    let (say, said) = crossbeam_channel::unbounded();
    let stuck = Box::new(Stuck(say, gate.clone()));
    let started = Machine::start(&pool, GROUP, "stuck", stuck, None, inbox).expect("a thread");
    assert_eq!(started.recovered.blocking_recv().expect("recovered").map(|found| found.applied), Ok(0));
    let machine = started.machine;
    let (apply, applied) = job(1, b"a");
    machine.submit(apply);
    said.recv_timeout(LIMIT).expect("it is at work");
    // More jobs than fit into one turn.
    let queries: Vec<_> = (0..4 * JOBS_MAX).map(|_| ask(&machine, b"")).collect();
    let dropper = std::thread::spawn(move || drop(pool));
    assert_eq!(started.ended.recv_timeout(Duration::from_millis(50)), Err(RecvTimeoutError::Timeout), "it is stuck");
    drop(closed);
    assert_eq!(started.ended.recv_timeout(LIMIT), Err(RecvTimeoutError::Disconnected));
    dropper.join().expect("no panic");
    drop(applied.blocking_recv());
    for query in queries {
        let _ = query.blocking_recv();
    }
    let (apply, applied) = job(2, b"b");
    machine.submit(apply);
    assert!(applied.blocking_recv().is_err(), "its queue is closed");
}

#[test]
fn a_restore_that_outlives_the_pool_stops_the_machine() {
    let (inbox, _inputs) = inbox();
    let pool = Machines::start(2).expect("threads");
    let started = Machine::start(&pool, GROUP, "bench", Box::new(Register::default()), None, inbox).expect("a thread");
    assert_eq!(started.recovered.blocking_recv().expect("recovered").map(|found| found.applied), Ok(0));
    started.machine.submit(MachineJob::RestoreBegin { restore: 1 });
    // The restore's thread answers this query.
    assert_eq!(ask(&started.machine, b"").blocking_recv().expect("answered"), Err(restoring_now()));
    drop(pool);
    assert_eq!(started.ended.recv_timeout(Duration::from_millis(50)), Err(RecvTimeoutError::Timeout));
    started.machine.submit(MachineJob::Stop);
    assert_eq!(started.ended.recv_timeout(LIMIT), Err(RecvTimeoutError::Disconnected));
}

#[test]
fn a_blocked_machine_does_not_block_others() {
    let gate = Arc::<Mutex<()>>::default();
    let closed = gate.lock().expect("no panic");
    let pool = Machines::start(2).expect("threads");
    let (say, _said) = crossbeam_channel::unbounded();
    let machines: Vec<(Machine, Ended, Waiting)> = (0..6)
        .map(|number| {
            let (inbox, inputs) = inbox();
            let machine: Box<dyn StateMachine> =
                if number < 5 { Box::new(Stuck(say.clone(), gate.clone())) } else { Box::new(Register::default()) };
            let started = Machine::start(&pool, GroupNumber(number), "one", machine, None, inbox).expect("a thread");
            assert_eq!(started.recovered.blocking_recv().expect("recovered").map(|found| found.applied), Ok(0));
            (started.machine, started.ended, inputs)
        })
        .collect();
    let answers: Vec<_> = machines
        .iter()
        .map(|(machine, ..)| {
            let (job, answer) = job(1, b"a");
            machine.submit(job);
            answer
        })
        .collect();
    let mut answers = answers.into_iter().rev();
    let last = answers.next().expect("six of them");
    assert_eq!(last.blocking_recv(), Ok(Ok((1, Answer::Machine(Bytes::new())))), "five others keep their threads");
    drop(closed);
    for answer in answers {
        assert_eq!(answer.blocking_recv(), Ok(Ok((1, Answer::Machine(Bytes::new())))));
    }
    for (machine, ..) in &machines {
        machine.submit(MachineJob::Stop);
    }
    for (_, ended, _) in &machines {
        assert_eq!(ended.recv_timeout(LIMIT), Err(RecvTimeoutError::Disconnected));
    }
    drop(pool);
}

#[test]
fn jobs_run_in_order_with_several_submitters_and_many_groups() {
    const GROUPS: u32 = 50;
    const ENTRIES: u64 = 300;
    let pool = Machines::start(4).expect("threads");
    let machines: Vec<(Machine, Register)> = (0..GROUPS)
        .map(|number| {
            let (inbox, _) = inbox();
            let register = Register::default();
            let started = Machine::start(&pool, GroupNumber(number), "one", Box::new(register.clone()), None, inbox)
                .expect("a thread");
            assert_eq!(started.recovered.blocking_recv().expect("recovered").map(|found| found.applied), Ok(0));
            (started.machine, register)
        })
        .collect();
    let give = |(group, index): (usize, u64)| {
        let (job, answer) = job(index, index.to_string().as_bytes());
        machines[group].0.submit(job);
        answer
    };
    // Two threads take turns to submit each group's jobs, while the state machines run.
    let (pass, passed) = crossbeam_channel::unbounded();
    let (tell_given, given) = crossbeam_channel::unbounded();
    std::thread::scope(|scope| {
        scope.spawn(|| passed.iter().try_for_each(|job| tell_given.send(give(job))));
        for index in (1..=ENTRIES).step_by(2) {
            let mut first = Vec::new();
            for group in 0..machines.len() {
                first.push(give((group, index)));
                pass.send((group, index + 1)).expect("is taken");
            }
            let second = machines.iter().map(|_| given.recv_timeout(LIMIT).expect("given"));
            let second: Vec<_> = second.collect();
            let before = |index: u64| if index == 0 { Bytes::new() } else { Bytes::from(index.to_string()) };
            for (answers, index) in [(first, index - 1), (second, index)] {
                for answer in answers {
                    assert_eq!(
                        answer.blocking_recv().expect("applied"),
                        Ok((index + 1, Answer::Machine(before(index))))
                    );
                }
            }
        }
        drop(pass);
    });
    for (machine, _) in &machines {
        machine.submit(MachineJob::Stop);
    }
    drop(pool);
}
