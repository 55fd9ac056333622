//! Members of a group and their rebalances.

use super::*;

/// The listener takes longer than a session. (Java)
#[test]
fn partitions_are_revoked_only_within_a_call() {
    with_topic(2, 10, async |_, own| {
        let listener = Listener { delay: ms(12_000), ..Listener::default() };
        let mut first = member(reader(&own).auto_commit(false).rebalance_listener(listener.clone()))?;
        take(&mut first, 20).await?;
        assert!(first.poll(1, ms(100)).await?.is_empty());
        let mut second = member(reader(&own).auto_commit(false))?;
        run(&mut [&mut second], 20_000).await?;
        assert_eq!((&*listener.calls(), committed(&own).await?.len()), ("assigned 2", 0));
        first.poll(1, ms(0)).await?;
        assert_eq!(listener.calls(), "assigned 2, revoked 1");
        assert!(run(&mut [&mut first, &mut second], 5000).await?.is_empty());
        assert_eq!(second.assignment().len(), 1);
        Ok(())
    });
}

#[test]
fn a_member_without_a_listener_keeps_its_partitions_until_it_has_committed() {
    with_topic(2, 10, async |_, own| {
        let mut first = member(reader(&own).auto_commit(false))?;
        assert_eq!(run(&mut [&mut first], 5000).await?.len(), 20);
        let mut second = member(reader(&own))?;
        assert!(run(&mut [&mut second], 10_000).await?.is_empty());
        first.commit().await?;
        assert!(run(&mut [&mut first, &mut second], 5000).await?.is_empty());
        assert_eq!(second.assignment().len(), 1);
        Ok(())
    });
}

/// (0018, 0113)
#[test]
fn each_assignor_moves_partitions_without_repeating_a_record() {
    with_topic(4, 5, async |_, own| {
        let eager = "assigned 4, revoked 4, assigned 2, revoked 2, assigned 4";
        let cooperative = "assigned 4, revoked 2, assigned 2";
        for (assignor, calls) in [
            (Assignor::Range, eager),
            (Assignor::RoundRobin, eager),
            (Assignor::CooperativeSticky, cooperative),
        ] {
            let listener = Listener::default();
            let mut first = member(reader(&own).assignors([assignor]).rebalance_listener(listener.clone()))?;
            take(&mut first, 7).await?;
            let mut second = member(reader(&own).assignors([assignor]))?;
            sleep(ms(4000)).await;
            assert_eq!(run(&mut [&mut first, &mut second], 5000).await?.len(), 13);
            second.close().await?;
            assert!(run(&mut [&mut first], 5000).await?.is_empty());
            assert_eq!(listener.calls(), calls);
            first.close().await?;
            own.admin().delete_group("g").await?;
        }
        Ok(())
    });
}

/// (0050, Java)
#[test]
fn unsubscribe_commits_and_leaves_and_the_consumer_can_be_used_again() {
    with_topic(1, 10, async |_, own| {
        let listener = Listener::default();
        let mut consumer = member(reader(&own).rebalance_listener(listener.clone()))?;
        take(&mut consumer, 3).await?;
        consumer.unsubscribe().await?;
        assert_eq!(listener.calls(), "assigned 1, revoked 1");
        assert!(run(&mut [&mut consumer], 5000).await?.is_empty() && consumer.membership().is_none());
        assert!(own.admin().describe_group("g").await?.members.is_empty());
        consumer.assign([tp(0)])?;
        assert_eq!(next_offset(&mut consumer).await?, 3);
        // A call that is dropped goes on in the background.
        assert!(futures::FutureExt::now_or_never(consumer.unsubscribe()).is_none());
        sleep(ms(500)).await;
        consumer.subscribe(["t"])?;
        assert_eq!(next_offset(&mut consumer).await?, 4);
        assert_eq!(consumer.statistics().rebalances, 2);
        consumer.close().await?;
        assert_eq!(committed(&own).await?, [5]);
        Ok(())
    });
}

/// (0089, 0091, Java)
#[test]
fn a_member_that_exceeds_max_poll_interval_loses_its_partitions_and_joins_again() {
    with_topic(1, 10, async |_, own| {
        let listener = Listener::default();
        let mut slow = member(
            reader(&own)
                .auto_commit(false)
                .max_poll_interval(ms(10_000))
                .rebalance_listener(listener.clone()),
        )?;
        take(&mut slow, 3).await?;
        sleep(ms(20_000)).await;
        assert_eq!(slow.commit().await.unwrap_err().kind(), &ErrorKind::Rebalanced);
        assert_eq!(next_offset(&mut slow).await?, 0);
        assert_eq!(listener.calls(), "assigned 1, lost 1, assigned 1");
        Ok(())
    });
}

/// (0102)
#[test]
fn a_static_member_restarts_without_a_rebalance_and_is_fenced_by_its_double() {
    with_topic(2, 0, async |_, own| {
        let start = |id: &str| member(reader(&own).group_instance_id(id).assignors([Assignor::Range]));
        let mut one = start("one")?;
        let mut other = start("other")?;
        run(&mut [&mut one, &mut other], 10_000).await?;
        let before = (one.assignment(), other.membership());
        one.close().await?;
        let mut one = start("one")?;
        run(&mut [&mut one, &mut other], 5000).await?;
        assert_eq!((one.assignment(), other.membership()), before);
        let _double = start("one")?;
        assert_eq!(take(&mut one, 1).await.unwrap_err().reason(), Some(Reason::FencedInstanceId));
        Ok(())
    });
}

/// (0056)
#[test]
fn a_rebalance_waits_for_a_partition_stream_and_ends_it() {
    with_topic(1, 10, async |_, own| {
        let mut first = member(reader(&own).assignors([Assignor::Range]))?;
        take(&mut first, 1).await?;
        let mut stream = first.partition_stream(&tp(0))?;
        assert_eq!(stream.recv().await.unwrap().offset, 0);
        let mut second = member(reader(&own).assignors([Assignor::Range]))?;
        let both = &mut [&mut first, &mut second];
        assert!(run(both, 15_000).await?.is_empty());
        let (next, rest) = tokio::join!(stream.recv(), run(both, 5000));
        assert_eq!((next, rest?.len()), (None, 9));
        Ok(())
    });
}
