use super::*;

/// A journal that supports these versions, and records each upgrade as a command.
struct Versioned(Journal, RangeInclusive<u32>);

impl StateMachine for Versioned {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        self.0.recover()
    }

    fn try_apply(&mut self, index: u64, command: &Bytes) -> Result<Bytes, MachineError> {
        self.0.try_apply(index, command)
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        self.1.clone()
    }

    fn upgrade_to(&mut self, version: u32) -> Result<(), MachineError> {
        self.0.commands.push(format!("v{version}").into());
        Ok(())
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.0.commit(applied, rows)
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        self.0.query(query)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        self.0.snapshot()
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        self.0.restore()
    }
}

fn machine(durable: &Arc<Mutex<Durable>>, versions: RangeInclusive<u32>) -> Box<Versioned> {
    Box::new(Versioned(Journal { durable: durable.clone(), commands: Vec::new() }, versions))
}

fn raise(index: u64, version: u32) -> Apply {
    entry(index, Control::RaiseVersion(version).encode())
}

#[test]
fn each_version_is_reached_once_and_never_left() {
    let durable = Arc::default();
    let mut applier = Applier::recover(machine(&durable, 1..=4)).expect("recovers");
    applier.apply(vec![plain(1, b"a"), raise(2, 3), raise(3, 3), raise(4, 2)]).expect("applies");
    let mut applier = Applier::recover(machine(&durable, 3..=4)).expect("recovers");
    applier.apply(vec![raise(5, 3), raise(6, 4)]).expect("applies");
    assert_eq!(durable.lock().expect("not poisoned").commands, [&b"a"[..], b"v2", b"v3", b"v4"]);
}

#[test]
fn an_unsupported_version_is_refused_in_an_entry_a_state_and_a_snapshot() {
    let durable = Arc::default();
    let mut source = Applier::recover(machine(&durable, 1..=2)).expect("recovers");
    source.apply(vec![plain(1, b"a"), raise(2, 2)]).expect("applies");
    let header = chunks_of(source.snapshot().expect("a view")).remove(0);
    for (versions, remedy) in [(1..=1, "upgrade the service"), (3..=3, "run a release of the service that supports it")]
    {
        let empty = || Applier::recover(machine(&Arc::default(), versions.clone())).expect("recovers");
        for error in [
            empty().apply(vec![plain(1, b"a"), raise(2, 2)]).expect_err("an entry").to_string(),
            Applier::recover(machine(&durable, versions.clone())).expect_err("a state").to_string(),
            empty().restore().expect("begins").write(header.clone()).expect_err("a snapshot").to_string(),
        ] {
            assert!(error.contains(&format!("supported={versions:?}; {remedy}")), "{error}");
        }
    }
}

#[test]
fn a_state_that_has_dropped_its_version_row_fails_the_audit() {
    let durable = Arc::default();
    Applier::recover(machine(&durable, 1..=2)).expect("recovers").apply(vec![raise(1, 2)]).expect("applies");
    for expected in [Ok(()), Err(GroupError::RowsLost { applied: 1 })] {
        let (_, audit) = Applier::recover_bound(machine(&durable, 1..=2), Some(Uuid([7; 16]))).expect("recovers");
        assert_eq!(audit.expect("there is no binding").check_entry(1, 0, &raise(1, 2).entry.data), expected);
        durable.lock().expect("not poisoned").rows.clear();
    }
}

#[test]
fn snapshot_header_4_and_the_version_row_are_stable() {
    let fixture = Bytes::from_static(b"bequest\x04\x02\0\0\0\x01\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x96\xff\x39\x6e");
    let mut source = Applier::recover(machine(&Arc::default(), 1..=2)).expect("recovers");
    source.apply(vec![entry(1, Bytes::new()), raise(2, 2)]).expect("applies");
    assert_eq!(chunks_of(source.snapshot().expect("a view"))[0], fixture);

    let durable = Arc::default();
    let mut target = Applier::recover(machine(&durable, 2..=2)).expect("recovers");
    let mut restoring = target.restore().expect("begins");
    restoring.write(fixture).expect("a header");
    restoring.finish(2).expect("complete");
    assert_eq!(durable.lock().expect("not poisoned").rows[&b"version"[..]], b"\x01\0\0\0\x02"[..]);
    assert_eq!(Applier::recover(machine(&durable, 2..=2)).expect("recovers").version(), 2);
}

#[test]
fn the_digest_of_an_entry_is_stable() {
    assert_eq!(EntryDigest::new(None, None).to_wire(), (0, 0));
    assert_eq!(EntryDigest::new(Some(b"a"), Some(1)).to_wire(), (0x994d_f8a2_1e96_4e1f, 0x1e96_4e1f));
    let fingerprint = crate::state_machine::digest::Fingerprint { value: 7, for_0_1_8: None };
    assert_eq!(EntryDigest::typed(Some(fingerprint), Some(1)).to_wire(), (0x994d_f8a2_0000_0000, 7));
}

#[test]
fn a_new_group_has_no_snapshot_before_it_has_reached_a_supported_version() {
    let mut applier = Applier::recover(machine(&Arc::default(), 2..=2)).expect("recovers");
    let write = |applier: &mut Applier| applier.snapshot().expect("a view").write_to(&mut |_| Ok(()));
    applier.apply(vec![entry(1, Bytes::new())]).expect("applies");
    let error = write(&mut applier).expect_err("a restore would refuse it").to_string();
    assert!(error.contains("version=1 index=1 supported=2..=2"), "{error}");
    applier.apply(vec![raise(2, 2)]).expect("applies");
    write(&mut applier).expect("a supported version");
}
