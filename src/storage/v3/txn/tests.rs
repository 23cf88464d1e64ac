//! Tests the conditions, branches, order and revisions of transactions.

use super::super::{
    V3Applied, apply_with, check_txn_reads, has_too_much_overlap, measure_txn_reads,
};
use super::*;
use crate::storage::test_store::{TestStore, keys, put, query, query_at, shown};
use crate::{
    command::{V3Command, V3Op},
    storage::mvcc::{
        codec,
        record::{Action, RevisionRecord},
    },
    types::{LeaseId, Term, UnixNanos},
};
use CompareResult::{Equal, Greater, Less, NotEqual};
use bytes::Bytes;

fn compare(text: &str, result: CompareResult, target: CompareTarget) -> V3Compare {
    V3Compare { keys: keys(text), result, target }
}

fn value(text: &str) -> CompareTarget {
    CompareTarget::Value(Bytes::copy_from_slice(text.as_bytes()))
}

/// A condition that is always false.
fn always_false() -> V3Compare {
    compare("none", Greater, CompareTarget::Version(0))
}

fn put_op(key: &str, value: &str) -> V3RequestOp {
    V3RequestOp::Put(put(key, value))
}

fn delete_op(text: &str) -> V3RequestOp {
    V3RequestOp::DeleteRange(V3DeleteRange { keys: keys(text), prev_kv: true })
}

fn range_op(text: &str) -> V3RequestOp {
    V3RequestOp::Range(query(text))
}

fn range_op_at(text: &str, revision: i64) -> V3RequestOp {
    V3RequestOp::Range(query_at(text, revision))
}

fn then(success: Vec<V3RequestOp>) -> V3Txn {
    V3Txn { success, ..V3Txn::default() }
}

fn if_not(failure: Vec<V3RequestOp>) -> V3Txn {
    V3Txn { compare: vec![always_false()], failure, ..V3Txn::default() }
}

fn txn_op(txn: V3Txn) -> V3RequestOp {
    V3RequestOp::Txn(txn)
}

/// Formats an outcome: `4:a=1` for a range in a response of revision 4, `put 5`, `del 5 1:a=1`, and
/// `{ … }` for a nested transaction.
fn describe(outcome: &TxnOutcome) -> String {
    let op = |op: &OpOutcome| match op {
        OpOutcome::Range(outcome) => format!("{}:{}", outcome.revision, shown(&outcome.keys)),
        OpOutcome::Put(revision, _) => format!("put {revision}"),
        OpOutcome::DeleteRange(revision, count, prev) => {
            format!("del {revision} {count}:{}", shown(prev))
        }
        OpOutcome::Txn(outcome) => format!("{{ {} }}", describe(outcome)),
    };
    let ops: Vec<String> = outcome.responses.iter().map(op).collect();
    format!("{} {}", if outcome.succeeded { "yes" } else { "no" }, ops.join(", "))
}

fn apply(store: &mut TestStore, txn: V3Txn) -> (Revision, Result<String, V3Error>) {
    let V3Applied { revision, result } = store.v3(V3Op::Txn(txn));
    let result = result.map(|outcome| match outcome {
        V3Outcome::Txn(outcome) => describe(&outcome),
        other => panic!("returned {other:?}"),
    });
    (revision, result)
}

/// Returns a store with `a` = 1 from revision 2, and `b` = 2 from revisions 3 and 4, on lease 7.
fn sample_store() -> TestStore {
    let mut store = TestStore::new();
    store.grant(7).unwrap();
    store.put("a", "1");
    store.put("b", "x");
    let on_lease = V3Put { lease: LeaseId(7), ..put("b", "2") };
    store.v3(V3Op::Put(on_lease)).result.unwrap();
    store
}

#[test]
fn conditions_on_all_fields() {
    let store = sample_store();
    let version = CompareTarget::Version;
    let create = CompareTarget::Create;
    let modified = CompareTarget::Mod;
    let lease = CompareTarget::Lease;
    for (text, target, true_for) in [
        ("b", version(2), &[Equal][..]),
        ("b", version(1), &[Greater, NotEqual]),
        ("b", version(3), &[Less, NotEqual]),
        ("b", version(-1), &[Greater, NotEqual]),
        ("b", create(3), &[Equal]),
        ("b", modified(4), &[Equal]),
        ("b", modified(3), &[Greater, NotEqual]),
        ("b", lease(7), &[Equal]),
        ("a", lease(0), &[Equal]),
        ("a", lease(7), &[Less, NotEqual]),
        ("b", value("2"), &[Equal]),
        ("b", value("1"), &[Greater, NotEqual]),
        ("b", value("20"), &[Less, NotEqual]),
        ("b", value(""), &[Greater, NotEqual]),
        // A missing key: its numeric fields are 0, and value comparisons are false.
        ("c", version(0), &[Equal]),
        ("c", create(0), &[Equal]),
        ("c", modified(1), &[Less, NotEqual]),
        ("c", lease(-1), &[Greater, NotEqual]),
        ("c", value(""), &[]),
        ("c", value("2"), &[]),
        // A range: the condition must be true for all keys. An empty range is like a missing key.
        ("a..c", version(0), &[Greater, NotEqual]),
        ("a..c", version(1), &[]),
        ("a..c", create(2), &[]),
        ("a..c", create(9), &[Less, NotEqual]),
        ("a..", value("0"), &[Greater, NotEqual]),
        ("a..", value("1"), &[]),
        ("c..", create(0), &[Equal]),
        ("c..", value(""), &[]),
        ("b..a", modified(0), &[Equal]),
    ] {
        for result in [Equal, Greater, Less, NotEqual] {
            let compare = compare(text, result, target.clone());
            let expected = true_for.contains(&result);
            assert_eq!(evaluate_compare(&store.state, &compare), expected, "{compare:?}");
        }
    }
}

/// Checks the outcome of each transaction and the revision after it.
#[test]
fn outcomes_and_revisions_of_transactions() {
    let txn = |compare, success, failure| V3Txn { compare, success, failure };
    let both = |left, right| vec![left, right];
    let has_a = || compare("a", Equal, value("1"));
    for (name, txn, expected, revision) in [
        ("no condition", then(vec![put_op("c", "1")]), "yes put 5", 5),
        (
            "one of two conditions is false",
            txn(both(has_a(), always_false()), vec![], vec![put_op("c", "1")]),
            "no put 5",
            5,
        ),
        ("an empty branch", txn(vec![has_a()], vec![], vec![put_op("c", "1")]), "yes ", 4),
        (
            "a range before and after a write",
            then(vec![range_op("a.."), put_op("c", "1"), range_op("a..")]),
            "yes 4:a=1 b=2, put 5, 5:a=1 b=2 c=1",
            5,
        ),
        (
            "past revisions, also after a write",
            then(vec![
                put_op("a", "9"),
                range_op_at("a..", 2),
                range_op_at("a..", 4),
                range_op("a"),
            ]),
            "yes put 5, 5:a=1, 5:a=1 b=2, 5:a=9",
            5,
        ),
        (
            "writes share a revision",
            then(vec![put_op("c", "1"), put_op("d", "1"), delete_op("b")]),
            "yes put 5, put 5, del 5 1:b=2",
            5,
        ),
        (
            "deletions without matching keys",
            then(vec![delete_op("x"), range_op("a"), delete_op("x..y")]),
            "yes del 4 0:, 4:a=1, del 4 0:",
            4,
        ),
        (
            "put and deleted again",
            then(vec![put_op("c", "1"), delete_op("c.."), range_op("c")]),
            "yes put 5, del 5 1:c=1, 5:",
            5,
        ),
        (
            "overwritten and deleted",
            then(vec![put_op("a", "9"), delete_op("a..")]),
            "yes put 5, del 5 2:a=9 b=2",
            5,
        ),
        (
            "nested conditions read the state before the transaction",
            then(vec![
                put_op("a", "9"),
                txn_op(txn(vec![has_a()], vec![range_op("a")], vec![put_op("c", "1")])),
                txn_op(if_not(vec![put_op("d", "1"), txn_op(then(vec![range_op("d")]))])),
            ]),
            "yes put 5, { yes 5:a=9 }, { no put 5, { yes 5:d=1 } }",
            5,
        ),
    ] {
        let mut store = sample_store();
        let before = store.state.clone();
        let applied = apply(&mut store, txn);
        assert_eq!(applied, (Revision(revision), Ok(expected.to_owned())), "{name}");
        assert_eq!(before.revision, Revision(4), "an earlier clone does not change");
        assert_eq!(super::super::range(&before, &query("a..")).unwrap().count, 2);
    }
}

/// If any operation cannot be executed, none is. An invalid operation in the other branch is
/// ignored.
#[test]
fn transactions_are_atomic() {
    let on = |put: V3Put, lease: i64| V3RequestOp::Put(V3Put { lease: LeaseId(lease), ..put });
    let ignoring_value =
        |key: &str| V3Put { ignore_value: true, value: Bytes::new(), ..put(key, "") };
    let ignoring_lease =
        |key: &str| V3RequestOp::Put(V3Put { ignore_lease: true, ..put(key, "v") });
    for (op, error) in [
        (range_op_at("a", 5), V3Error::FutureRevision),
        (range_op_at("a", 1), V3Error::Compacted),
        (range_op_at("a", -1), V3Error::Compacted),
        (range_op_at("b..a", 5), V3Error::FutureRevision),
        (on(put("c", "1"), 8), V3Error::LeaseNotFound),
        (V3RequestOp::Put(ignoring_value("c")), V3Error::KeyNotFound),
        (on(ignoring_value("c"), 8), V3Error::LeaseNotFound),
        (ignoring_lease("c"), V3Error::KeyNotFound),
    ] {
        let mut store = sample_store();
        store.compact(2).unwrap();
        let revision = store.state.revision;
        for txn in [
            then(vec![put_op("c", "1"), op.clone()]),
            then(vec![put_op("d", "1"), txn_op(if_not(vec![op.clone()]))]),
            then(vec![op.clone(), range_op_at("a", 9), on(put("z", ""), 99)]),
        ] {
            assert_eq!(apply(&mut store, txn), (revision, Err(error)), "{op:?}");
            assert_eq!(store.read("c..", 0), "");
        }
        if let V3RequestOp::Range(_) = op {
            assert_eq!(read_txn(&store.state, &then(vec![op.clone()])), Err(error));
        }
        let in_other_branch = V3Txn { success: vec![op], ..if_not(vec![put_op("c", "1")]) };
        assert_eq!(
            apply(&mut store, in_other_branch),
            (revision.next(), Ok("no put 5".to_owned()))
        );
    }
}

#[test]
fn ignored_fields_of_a_put_keep_their_values() {
    let mut store = sample_store();
    let keep_value = V3Put { ignore_value: true, ..put("b", "") };
    let keep_lease = V3Put { ignore_lease: true, prev_kv: true, ..put("b", "3") };
    apply(&mut store, then(vec![V3RequestOp::Put(keep_lease)])).1.unwrap();
    let b = store.state.key(b"b").unwrap();
    assert_eq!((b.value(), b.lease, b.version), (&b"3"[..], LeaseId(7), 3));
    apply(&mut store, then(vec![V3RequestOp::Put(keep_value)])).1.unwrap();
    let b = store.state.key(b"b").unwrap();
    assert_eq!((b.value(), b.lease, b.version), (&b"3"[..], LeaseId(0), 4));
    assert!(store.attached(7).is_empty());
}

/// A revision's record lists the changes in operation order. Its action indicates whether that is
/// also key order.
#[test]
fn changes_keep_the_order_of_the_operations() {
    let sides = |record: &RevisionRecord| -> String {
        let side =
            |record: &Option<KeyRecord>| record.iter().map(|r| shown([r])).collect::<String>();
        let change = |change: &crate::storage::mvcc::record::Change| {
            format!("{}>{}", side(&change.before), side(&change.after))
        };
        record.changes.iter().map(change).collect::<Vec<_>>().join(" ")
    };
    for (ops, changes, action) in [
        (vec![put_op("c", "1"), put_op("d", "1")], ">c=1 >d=1", Action::Set),
        (vec![put_op("d", "1"), put_op("c", "1")], ">d=1 >c=1", Action::Txn),
        (vec![delete_op("a..")], "a=1> b=2>", Action::Delete),
        (vec![delete_op("b"), delete_op("a")], "b=2> a=1>", Action::Txn),
        (vec![put_op("b", "3"), delete_op("a")], "b=2>b=3 a=1>", Action::Txn),
        (vec![delete_op("a"), put_op("b", "3")], "a=1> b=2>b=3", Action::Txn),
        (vec![put_op("a", "9"), delete_op("a..")], "a=1>a=9 a=9> b=2>", Action::Txn),
        (vec![delete_op("a.."), put_op("a", "9")], "a=1> b=2> >a=9", Action::Txn),
    ] {
        let mut store = sample_store();
        apply(&mut store, then(ops)).1.unwrap();
        let record = store.state.history.last().unwrap();
        assert_eq!((sides(record).as_str(), record.action), (changes, action));
        assert_eq!(store.read("a..", 4), "a=1 b=2", "as it was before {changes}");
        assert_eq!(store.read("a", 4), "a=1", "as it was before {changes}");
    }
}

/// A key that one transaction deletes and puts again is a new key. Its earlier versions can still
/// be read.
#[test]
fn a_key_can_be_deleted_and_put_again_in_one_transaction() {
    let mut store = sample_store();
    apply(&mut store, then(vec![delete_op("a.."), put_op("b", "9")])).1.unwrap();
    let b = store.state.key(b"b").unwrap();
    assert_eq!((b.create_revision, b.version, b.lease), (Revision(5), 1, LeaseId(0)));
    assert!(store.attached(7).is_empty());
    for (revision, read) in [(2, ""), (3, "b=x"), (4, "b=2"), (5, "b=9")] {
        assert_eq!(store.read("b", revision), read, "at {revision}");
    }
}

#[test]
fn txn_cost_counts_conditions_and_both_branches() {
    let mut store = TestStore::new();
    for number in 0..50 {
        store.put(&format!("{number:03}"), "");
    }
    let txn = V3Txn {
        compare: vec![compare("0..", Equal, value("")), compare("001", Equal, value(""))],
        success: vec![range_op("0.."), txn_op(then(vec![range_op("001")]))],
        failure: vec![range_op_at("001", 41)],
    };
    assert_eq!(read_txn_cost(&store.state, &txn), 50 + 1 + 50 + 1 + 11);
}

#[test]
fn a_transaction_that_has_written_gets_all_its_results() {
    let mut store = TestStore::new();
    let puts = (0..2000).map(|key| put_op(&format!("k{key}"), "")).collect::<Vec<_>>();
    let estimate = |ranges| {
        let txn =
            then([puts.clone(), vec![range_op("k..l"); ranges], vec![range_op("a..k")]].concat());
        check_txn_reads(&store.state, &txn)
    };
    assert_eq!([estimate(3), estimate(600)], [Ok(6000), Err(V3Error::TxnReadsTooMuch)]);

    store.v3(V3Op::Txn(then(puts)));
    let read = read_txn(&store.state, &then(vec![range_op("k..l"); 600]));
    assert_eq!(read.err(), Some(V3Error::TxnReadsTooMuch));

    let ops = [vec![put_op("a", "1")], vec![range_op("k..l"); 600], vec![put_op("b", "2")]];
    let applied = store.v3(V3Op::Txn(then(ops.concat())));
    let Ok(V3Outcome::Txn(outcome)) = applied.result else { panic!("{:?}", applied.result) };
    assert!(matches!(&outcome.responses[600], OpOutcome::Range(last) if last.keys.len() == 2000));
    assert_eq!(store.read("a..c", 0), "a=1 b=2");
}

#[test]
fn deleted_keys_and_large_values_count_before_a_proposal() {
    let mut store = TestStore::new();
    let puts = (0..2000).map(|key| put_op(&format!("k{key}"), "")).collect();
    let filled = store.v3(V3Op::Txn(then(puts))).revision.0 as i64;
    store.v3(V3Op::Txn(then(vec![delete_op("k..l"), put_op("a", &"v".repeat(1 << 20))])));
    let measure = |op, count| measure_txn_reads(&store.state, &if_not(vec![op; count]));
    for (op, count, expected) in [
        (range_op_at("k..l", filled), 3, Ok(6000)),
        (range_op_at("k..l", filled), 600, Err(V3Error::TxnReadsTooMuch)),
        (range_op_at("k..l", filled + 9), 3, Ok(0)),
        (range_op("a"), 2000, Ok(2000)),
        (range_op("a"), 2100, Err(V3Error::TxnReadsTooMuch)),
    ] {
        assert_eq!(measure(op.clone(), count), expected, "{count} of {op:?}");
    }
}

#[test]
fn only_a_few_ranges_may_return_the_keys_that_others_create() {
    let limited = |limit| V3RequestOp::Range(V3Range { limit, ..query("a..b") });
    let counted = V3RequestOp::Range(V3Range { count_only: true, ..query("a..b") });
    let adjacent = (100..200).map(|at| range_op(&format!("{at}..{}", at + 1)));
    let open = (100..117).map(|at| range_op(&format!("{at}..")));
    for (ops, is_accepted) in [
        (vec![range_op("a..b"); 16], true),
        (vec![range_op("a..b"); 17], false),
        (vec![txn_op(if_not(vec![range_op("a..b"); 9])); 2], false),
        (adjacent.clone().chain(vec![range_op("1..2"); 15]).collect(), true),
        (adjacent.chain(vec![range_op("1..2"); 16]).collect(), false),
        (open.collect(), false),
        (vec![range_op("a"); 128], true),
        (vec![counted; 128], true),
        (vec![limited(1000); 128], true),
        (vec![limited(i64::MAX); 128], false),
    ] {
        assert_eq!(!has_too_much_overlap(&then(ops.clone())), is_accepted, "{ops:?}");
    }
}

#[test]
fn skipping_the_ranges_leads_to_the_same_state() {
    // A range at a future revision must still make the whole transaction fail.
    for (revision, expected) in [
        (0, Ok(V3Outcome::TxnWithoutResults { succeeded: true })),
        (9, Err(V3Error::FutureRevision)),
    ] {
        let txn = then(vec![put_op("a", "1"), range_op_at("a..", revision), put_op("b", "2")]);
        let command = V3Command { caller: None, op: V3Op::Txn(txn) };
        let [(built, _), (skipped, result)] =
            [RangeResults::Build, RangeResults::Skip].map(|results| {
                let mut state = State::new(Vec::new());
                let outcome = apply_with(&mut state, Term(1), UnixNanos(1), &command, results);
                (codec::digest(&state), outcome.applied.result)
            });
        assert_eq!((skipped, result), (built, expected));
    }
}
