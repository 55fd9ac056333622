//! Topics that grow, are deleted or are created again while a client has them in its cache.

use super::*;
use std::collections::BTreeMap;

/// (0044, Java)
#[test]
fn every_call_finds_a_partition_that_was_added() {
    with_topic(1, 0, async |node, own| {
        let admin = client(node).admin();
        let producer = own.producer().build()?;
        producer.topic("t").await?;
        admin.add_partitions("t", 2).await?;
        own.read(&tp(1), OffsetSpec::Earliest, ReadOptions::default()).await?;
        admin.add_partitions("t", 3).await?;
        own.admin().delete_records(&tp(2), None).await?;
        admin.add_partitions("t", 4).await?;
        producer.send_and_wait(Record::to("t").partition(3)).await?;
        admin.add_partitions("t", 5).await?;
        fill(node, "t", 4..5, 1).await?;
        let mut consumer = reader(&own).build()?;
        consumer.assign([tp(4)])?;
        consumer.seek(&tp(4), OffsetSpec::Offset(0))?;
        take(&mut consumer, 1).await?;
        Ok(())
    });
}

/// (0002)
#[test]
fn a_partition_that_does_not_exist_is_refused_at_once() {
    with_topic(1, 0, async |_, own| {
        let start = Instant::now();
        for partition in [-1, 1] {
            let mut consumer = reader(&own).build()?;
            consumer.assign([tp(partition)])?;
            consumer.seek(&tp(partition), OffsetSpec::Offset(0))?;
            let sent = own.producer().build()?.send(Record::to("t").partition(partition)).await;
            for error in [sent.unwrap_err(), take(&mut consumer, 1).await.unwrap_err()] {
                assert_eq!(
                    (error.kind(), error.reason()),
                    (&ErrorKind::Invalid, Some(Reason::UnknownPartition))
                );
            }
        }
        assert!(start.elapsed() < ms(1000));
        Ok(())
    });
}

#[test]
fn a_description_expires_with_its_age_and_with_a_change_by_the_same_client() {
    with_topic(1, 0, async |node, own| {
        let cached = builder(node).metadata_max_age(ms(500)).build()?;
        cached.topic("t").await?;
        own.topic("t").await?;
        own.admin().add_partitions("t", 2).await?;
        assert_eq!(own.topic("t").await?.partitions.len(), 2);
        sleep(ms(600)).await;
        assert_eq!(cached.topic("t").await?.partitions.len(), 2);
        Ok(())
    });
}

#[test]
fn calls_use_the_topic_that_has_the_name_now() {
    with_topic(1, 1, async |node, own| {
        let admin = client(node).admin();
        let replace = async || {
            own.topic("t").await?;
            admin.delete_topic("t").await?;
            create(node, "t", 1, 10).await
        };
        let at = |offset: i64| BTreeMap::from([(tp(0), OffsetAndMetadata::new(offset))]);
        replace().await?;
        own.admin().set_group_offsets("g", at(1)).await?;
        replace().await?;
        assert_eq!(own.admin().delete_records(&tp(0), Some(2)).await?, 2);
        replace().await?;
        admin.set_group_offsets("g", at(3)).await?;
        assert_eq!(reader(&own).group("g").build()?.committed(&[tp(0)]).await?, at(3));
        replace().await?;
        let mut latest = own.consumer().build()?;
        latest.assign([tp(0)])?;
        assert!(run(&mut [&mut latest], 1000).await?.is_empty());
        assert_eq!(latest.position(&tp(0)), Some(10));
        Ok(())
    });
}

#[test]
fn a_first_seek_refers_to_the_topic_that_has_the_name_now() {
    with_topic(1, 0, async |node, own| {
        let replace = async || {
            client(node).admin().delete_topic("t").await?;
            create(node, "t", 1, 10).await
        };
        own.topic("t").await?;
        replace().await?;
        let mut consumer = reader(&own).build()?;
        consumer.assign([tp(0)])?;
        consumer.seek(&tp(0), OffsetSpec::Offset(5))?;
        assert_eq!(next_offset(&mut consumer).await?, 5);

        let mut waiting = reader(&own).build()?;
        waiting.assign([tp(0)])?;
        waiting.seek(&tp(0), OffsetSpec::Offset(10))?;
        sleep(ms(100)).await;
        replace().await?;
        assert_eq!(next_offset(&mut waiting).await?, 0, "the offset belongs to the deleted topic");
        Ok(())
    });
}

#[test]
fn an_old_failure_of_a_lookup_refuses_no_record() {
    with_topic(1, 0, async |node, own| {
        let producer = own.producer().build()?;
        let send = || producer.try_send_ref(RecordRef::to("late"));
        assert_eq!(send().unwrap_err().kind(), &ErrorKind::WouldBlock);
        sleep(ms(10_000)).await;
        create(node, "late", 1, 0).await?;
        assert_eq!(send().unwrap_err().kind(), &ErrorKind::WouldBlock);
        sleep(ms(500)).await;
        send()?.await?;
        Ok(())
    });
}

#[test]
fn a_reset_of_many_partitions_follows_a_topic_that_was_created_again() {
    with_topic(40, 0, async |node, own| {
        own.topic("t").await?;
        client(node).admin().delete_topic("t").await?;
        create(node, "t", 40, 2).await?;
        own.admin().reset_group_partitions("g", (0..40).map(tp).collect(), OffsetSpec::Latest).await?;
        assert_eq!(committed(&own).await?, [2; 40]);
        Ok(())
    });
}

/// (0007, 0109)
#[test]
fn only_the_topic_that_is_written_is_created() {
    with_topic(1, 0, async |node, own| {
        own.admin().list_topics().await?;
        client(node).admin().delete_topic("t").await?;
        own.producer().auto_create_topics(true).build()?.send_and_wait(Record::to("other")).await?;
        let error = own.producer().build()?.send(Record::to("third")).await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::UnknownTopicOrPartition));
        run(&mut [&mut member(reader(&own))?], 5000).await?;
        let topics = own.admin().list_topics().await?;
        assert_eq!(topics.iter().map(|topic| &*topic.name).collect::<Vec<_>>(), ["other"]);
        Ok(())
    });
}

/// (0028, 0057)
#[test]
fn the_longest_name_works_and_an_invalid_one_fails_definitely() {
    with_topic(1, 0, async |_, own| {
        let producer = own.producer().auto_create_topics(true).build()?;
        producer.send_and_wait(Record::to("n".repeat(249))).await?;
        for name in ["n".repeat(250), "a b".to_owned(), String::new()] {
            assert!(!producer.send(Record::to(name)).await.unwrap_err().may_have_happened());
        }
        Ok(())
    });
}

/// (0045, 0069)
#[test]
fn all_members_follow_a_topic_that_grows_and_comes_back_smaller() {
    with_topic(2, 1, async |node, own| {
        let members = &mut [&mut member(reader(&client(node)))?, &mut member(reader(&client(node)))?];
        assert_eq!(run(members, 10_000).await?.len(), 2);
        own.admin().add_partitions("t", 6).await?;
        fill(node, "t", 2..6, 1).await?;
        assert_eq!(run(members, 15_000).await?.len(), 4);
        own.admin().delete_topic("t").await?;
        create(node, "t", 3, 1).await?;
        assert_eq!(run(members, 15_000).await?.len(), 3);
        Ok(())
    });
}

/// (0033, 0107, Java)
#[test]
fn a_pattern_follows_topics_that_come_and_go() {
    with_topic(1, 5, async |node, own| {
        let mut consumer = own.consumer().group("g").build()?;
        consumer.subscribe_matching(|topic| topic.starts_with('t'))?;
        assert!(run(&mut [&mut consumer], 5000).await?.is_empty());
        create(node, "other", 1, 1).await?;
        create(node, "t2", 2, 3).await?;
        assert_eq!(run(&mut [&mut consumer], 6000).await?.len(), 6, "a new topic is read from its start");
        assert_eq!(consumer.subscription(), ["t", "t2"]);
        for topic in ["t", "t2"] {
            own.admin().delete_topic(topic).await?;
        }
        run(&mut [&mut consumer], 6000).await?;
        assert!(consumer.assignment().is_empty() && consumer.subscription().is_empty());
        consumer.subscribe_matching(|topic| topic == "other")?;
        run(&mut [&mut consumer], 1000).await?;
        assert_eq!(consumer.assignment(), [TopicPartition::new("other", 0)]);
        Ok(())
    });
}
