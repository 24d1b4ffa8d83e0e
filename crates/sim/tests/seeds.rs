//! A few seeds as part of `cargo test`. `cargo xtask sim` and `cargo xtask differential` run many
//! more.

#[test]
fn simulation_finds_no_violation() {
    let report = sqlrep_sim::run(5);
    assert_eq!(report.problems, Vec::<String>::new());
    assert!(report.acknowledged > 200, "{}", report.acknowledged);
    assert!(report.counts["page commits"] > 20, "{:?}", report.counts);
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
