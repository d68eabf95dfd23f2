//! One caller offers more than a slow state machine can apply.

use bequest::durable::Result;
use bequest::{ProposeError, TypedError};
use futures::future::join_all;

use super::{Pair, SECOND};

#[tokio::test]
async fn a_quiet_caller_overtakes_a_surge_whose_excess_has_no_effect() -> Result<()> {
    for busy_node in [1, 2] {
        let pair = Pair::start().await?;
        [1, 2].into_iter().for_each(|node| pair.host(node).apply_time = SECOND / 20);
        pair.push(busy_node, 0).await?;
        let busy = pair.client(busy_node).with_timeout(3 * SECOND);
        let surge = join_all((1..=1_000).map(|number| busy.propose((number, String::new()))));
        let (results, quiet) =
            tokio::join!(surge, async { (tokio::time::sleep(SECOND / 5).await, pair.push(1, 5_000).await).1 });
        quiet?;
        let (applied, mut refused) = (pair.read(1).await?.ok_or("corrupt")?, 0);
        for (number, result) in (1..).zip(results) {
            match result {
                Ok(_) => assert!(applied.contains(&number)),
                Err(TypedError::Propose(ProposeError::Unknown)) => {}
                Err(error) => {
                    assert!(
                        matches!(error, TypedError::Propose(ProposeError::Busy { .. })) && !applied.contains(&number),
                        "{error}"
                    );
                    refused += 1;
                }
            }
        }
        assert!(refused > 900 && applied.contains(&5_000), "{refused} {applied:?}");
    }
    Ok(())
}
