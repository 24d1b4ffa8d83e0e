//! A few seeds as part of `cargo test`. `cargo xtask sim` and `cargo xtask differential` run many
//! more.

/// Runs seeds until one has done enough work, because this build doesn't replay a seed exactly.
#[test]
fn simulation_finds_no_violation() {
    let is_thorough = |seed| {
        let report = sqlrep_sim::run(seed);
        assert_eq!(report.problems, Vec::<String>::new(), "seed {seed}");
        report.acknowledged > 200 && report.counts.get("page commits") > Some(&20)
    };
    assert!([5, 7, 3, 21].into_iter().any(is_thorough));
}

/// Rule 51: transactions on undecided commits are linearizable together with all other clients.
#[test]
fn chained_commits_are_linearizable() {
    let report = sqlrep_sim::run(7);
    assert_eq!(report.problems, Vec::<String>::new());
    assert!(report.counts["chained commits"] > 0, "{:?}", report.counts);
}

/// Rule 48: reads under leases are linearizable together with all other clients.
#[test]
fn reads_under_leases_are_linearizable() {
    let report = sqlrep_sim::run(3);
    assert_eq!(report.problems, Vec::<String>::new());
    for counter in ["reads on a reused pin", "pages in the shared cache"] {
        assert!(report.counts[counter] > 20, "{:?}", report.counts);
    }
}

/// Rule 50: the instances of a singleton follow each other under all faults. The seed has a
/// singleton for each of three databases.
#[test]
fn instances_of_a_singleton_never_overlap() {
    let report = sqlrep_sim::run(35);
    assert_eq!(report.problems, Vec::<String>::new());
    for counter in [
        "starts of singletons",
        "commits of singletons",
        "fenced commits",
    ] {
        assert!(report.counts.contains_key(counter), "{:?}", report.counts);
    }
}

#[test]
fn leadership_follows_a_singleton() {
    let report = sqlrep_sim::run(193);
    assert_eq!(report.problems, Vec::<String>::new());
    assert_eq!(report.counts["leaders that followed a singleton"], 1);
}

/// Rule 52: the cluster rides out a pause of the leader's disk, and replaces a leader whose disk
/// hangs.
#[test]
fn old_cluster_survives_disks_that_pause_and_hang() {
    let report = sqlrep_sim::run(2);
    assert_eq!(report.problems, Vec::<String>::new());
    for counter in [
        "pauses of a leader's disk without an election",
        "hung disks of a leader",
        "purges of the log",
    ] {
        assert!(report.counts.contains_key(counter), "{:?}", report.counts);
    }
}

/// Runs seeds whose change feed must be complete, until one of them has included a snapshot install
/// and a failover. The first seed normally does, but this build doesn't replay a seed exactly.
fn assert_feed_reproduces_the_tables(seeds: [u64; 2]) {
    let is_thorough = |seed| {
        let report = sqlrep_sim::run(seed);
        assert_eq!(report.problems, Vec::<String>::new(), "seed {seed}");
        [
            ("complete feeds across a snapshot install", 1),
            ("complete feeds across a failover", 1),
            ("copies that the feed reproduced", 3),
            ("transactions in the feed", 100),
            ("schema changes in the feed", 5),
        ]
        .iter()
        .all(|(counter, count_min)| report.counts.get(counter) >= Some(count_min))
    };
    assert!(seeds.into_iter().any(is_thorough));
}

#[test]
fn change_feed_reproduces_the_tables_in_statement_mode() {
    assert_feed_reproduces_the_tables([10, 6]);
}

#[test]
fn change_feed_reproduces_the_tables_in_page_mode() {
    assert_feed_reproduces_the_tables([33, 51]);
}

#[test]
fn every_database_passes_the_checks_in_statement_mode() {
    let report = sqlrep_sim::run(30);
    assert_eq!(report.problems, Vec::<String>::new());
    for counter in ["turns of the lookahead", "forks that were read"] {
        assert!(report.counts[counter] > 5, "{:?}", report.counts);
    }
}

/// Runs a seed with three databases whose limits are all 1.
fn assert_limits_are_reached(seed: u64, counter_of_mode: &str) {
    let report = sqlrep_sim::run(seed);
    assert_eq!(report.problems, Vec::<String>::new());
    for counter in [
        "evicted databases",
        "reopened files of databases",
        "writers above the limit",
        "queued uploads",
        counter_of_mode,
    ] {
        assert!(
            report.counts.contains_key(counter),
            "{counter}: {:?}",
            report.counts
        );
    }
}

#[test]
fn databases_are_evicted_and_queued_in_page_mode() {
    assert_limits_are_reached(37, "page commits");
}

#[test]
fn databases_are_evicted_and_queued_in_statement_mode() {
    assert_limits_are_reached(46, "urgent cuts");
}

/// Each of these seeds has found the bug that it is listed with.
const FINDINGS: &[(u64, &str)] = &[
    (161_565_282, "a stale read after late acknowledgements"),
    (
        432_666_993_387,
        "a deposed leader recorded a loss in a backup",
    ),
    (
        894_015_286_248,
        "a check expected a new node to start on a full disk",
    ),
    (715_549_796_789, "a load was applied twice"),
    (79, "a leader with a staged load missed that its disk hung"),
    (100_020, "a stalled follower took entries on an open link"),
];

#[test]
fn seeds_that_found_a_bug_pass() {
    for (seed, bug) in FINDINGS {
        let problems = sqlrep_sim::run(*seed).problems;
        assert_eq!(problems, Vec::<String>::new(), "seed {seed} ({bug})");
    }
}

#[test]
fn generated_statements_behave_as_in_sqlite() {
    let mut statements = 0;
    for seed in 1..=20 {
        let report = sqlrep_sim::differential(seed);
        assert_eq!(report.difference, None, "seed {seed}");
        statements += report.statements;
    }
    assert!(statements > 1_000, "{statements}");
}
