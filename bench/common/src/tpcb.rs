//! What all systems share in the transaction of TPC-B. The tables have the names and sizes that `pgbench` gives them.

/// The number of accounts for each branch. The *scale* is the number of branches.
pub const ACCOUNTS_PER_BRANCH: u64 = 100_000;

/// Returns the number of transactions, and the sums of their amounts and of the three kinds of balances.
pub const SQL_TOTALS: &str = "SELECT count(*), coalesce(sum(delta), 0), (SELECT sum(abalance) FROM pgbench_accounts),
    (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history";

/// Fails unless the result of [`SQL_TOTALS`] has at least `acknowledged` transactions, and four equal sums.
pub fn check_totals([count, sums @ ..]: [i64; 5], acknowledged: u64) -> anyhow::Result<()> {
    anyhow::ensure!(
        count.unsigned_abs() >= acknowledged,
        "the history has {count} of {acknowledged} acknowledged transactions"
    );
    anyhow::ensure!(
        sums == [sums[0]; 4],
        "the sums of the history, the accounts, the tellers and the branches differ: {sums:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_transaction_or_any_wrong_sum_fails_the_check() {
        let right = [3, -7, -7, -7, -7];
        check_totals(right, 3).unwrap();
        for column in 0..5 {
            let mut wrong = right;
            wrong[column] -= 1;
            assert!(check_totals(wrong, 3).is_err(), "{wrong:?}");
        }
    }
}
