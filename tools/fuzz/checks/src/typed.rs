//! Commands and snapshots of a typed state machine.

use bequest::{StateMachine, Typed, TypedStateMachine};
use bytes::Bytes;
use serde_json::{Value, json};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Register(Value);

impl TypedStateMachine for Register {
    type Command = Value;
    type Answer = Value;
    type Query = ();
    type QueryAnswer = Value;

    /// Answers with the command, so that any value reaches the hash of typed answers.
    fn apply(&mut self, value: Value) -> Value {
        self.0.clone_from(&value);
        value
    }

    fn query(&self, (): ()) -> Value {
        self.0.clone()
    }
}

type Machine = Typed<Register>;

/// Any value that is accepted as a command must survive a snapshot unchanged.
pub fn typed(data: &[u8]) -> bool {
    let Ok(value) = Machine::decode_command(data) else { return false };
    let Ok(command) = Machine::encode_command(&value) else { return false };
    let (mut source, mut target) = (Machine::default(), Machine::default());
    source.try_apply(1, &command).expect("applies");
    let mut restore = target.restore().expect("begins");
    source.snapshot().expect("a view").write_to(&mut |chunk| restore.write(chunk)).expect("copies");
    restore.finish(1, &[]).expect("complete");
    let answer = target.query(&Machine::encode_query(&()).expect("encodes")).expect("answers");
    assert_eq!(Machine::decode_query_answer(&answer), Ok(value));
    true
}

/// A valid command and a truncated one.
pub fn typed_seeds() -> Vec<Vec<u8>> {
    let command: Bytes = Machine::encode_command(&json!({"a": [null, true, -1, 0.1, "text"]})).expect("encodes");
    vec![command.to_vec(), command[..9].to_vec()]
}
