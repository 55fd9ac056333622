//! Positions, fetches and commits of one consumer.

use super::*;
use std::collections::BTreeMap;

/// (0022, 0061, Java)
#[test]
fn poll_takes_records_of_all_partitions_and_marks_none_as_processed() {
    with_topic(5, 10, async |_, own| {
        let mut consumer = reader(&own).group("g").auto_commit_interval(ms(100)).build()?;
        consumer.assign((0..5).map(tp))?;
        sleep(ms(2000)).await;
        assert_eq!(consumer.poll(45, ms(0)).await?.len(), 45);
        sleep(ms(500)).await;
        assert_eq!(committed(&own).await?, [0; 5]);
        let counted = consumer.statistics();
        assert_eq!(counted.partitions.values().map(|lag| lag.high_watermark - lag.position).sum::<i64>(), 5);
        assert_eq!(counted.bytes_fetched, 5 * counted.buffered_bytes as u64);
        Ok(())
    });
}

/// (0014, 0015, 0036, 0041, 0082)
#[test]
fn batches_larger_than_all_limits_are_read_again_after_a_seek() {
    with_topic(1, 100, async |_, own| {
        let mut consumer =
            reader(&own).prefetch_bytes(10).fetch_max_bytes(10).partition_fetch_bytes(10).build()?;
        consumer.assign([tp(0)])?;
        for offset in [0, 50, 7, 99] {
            consumer.seek(&tp(0), OffsetSpec::Offset(offset))?;
            sleep(ms(100)).await;
            assert_eq!(next_offset(&mut consumer).await?, offset);
        }
        Ok(())
    });
}

/// (0030, Java)
#[test]
fn commit_and_close_include_a_seek() {
    with_topic(1, 10, async |_, own| {
        let mut consumer = member(reader(&own))?;
        take(&mut consumer, 10).await?;
        consumer.commit().await?;
        consumer.seek(&tp(0), OffsetSpec::Earliest)?;
        consumer.commit().await?;
        assert_eq!(committed(&own).await?, [0]);
        consumer.seek(&tp(0), OffsetSpec::Latest)?;
        consumer.close().await?;
        assert_eq!(committed(&own).await?, [10]);
        Ok(())
    });
}

#[test]
fn a_commit_after_a_seek_waits_for_earlier_records_that_are_not_acknowledged() {
    for (to, offset) in [(OffsetSpec::Offset(3), 3), (OffsetSpec::Latest, 10), (OffsetSpec::Earliest, 0)] {
        with_topic(1, 10, async move |_, own| {
            let mut consumer = member(reader(&own).acknowledge_records(true))?;
            let records = consumer.poll(5, ms(20_000)).await?;
            consumer.acknowledge(&records[0]);
            consumer.seek(&tp(0), to)?;
            for record in &records[1..] {
                consumer.commit().await?;
                assert_eq!(committed(&own).await?, [record.offset.min(offset)], "{to:?}");
                consumer.acknowledge(record);
            }
            consumer.commit().await?;
            assert_eq!(committed(&own).await?, [offset], "{to:?}");
            Ok(())
        });
    }
}

#[test]
fn records_that_a_seek_and_a_chosen_offset_skip_do_not_hold_back_commits() {
    with_topic(1, 10, async |_, own| {
        let mut consumer = member(reader(&own).acknowledge_records(true))?;
        consumer.poll(5, ms(20_000)).await?;
        consumer.seek(&tp(0), OffsetSpec::Offset(3))?;
        let next =
            strandline_client::OffsetAndMetadata { offset: 3, leader_epoch: None, metadata: String::new() };
        consumer.commit_offsets(&BTreeMap::from([(tp(0), next)])).await?;
        let records = consumer.poll(1, ms(20_000)).await?;
        consumer.acknowledge(&records[0]);
        consumer.commit().await?;
        assert_eq!(committed(&own).await?, [4]);
        Ok(())
    });
}

#[test]
fn commit_includes_a_partition_that_an_error_has_stopped() {
    with_topic(1, 10, async |_, own| {
        let mut consumer =
            own.consumer().group("g").auto_commit(false).auto_offset_reset(AutoOffsetReset::Error).build()?;
        consumer.assign([tp(0)])?;
        assert_eq!(take(&mut consumer, 1).await.unwrap_err().kind(), &ErrorKind::NoOffset(tp(0)));
        consumer.seek(&tp(0), OffsetSpec::Offset(0))?;
        take(&mut consumer, 3).await?;
        consumer.pause(&tp(0))?;
        own.admin().delete_records(&tp(0), Some(5)).await?;
        consumer.resume(&tp(0))?;
        assert_eq!(take(&mut consumer, 1).await.unwrap_err().code(), Some(ErrorCode::OffsetOutOfRange));
        consumer.commit().await?;
        assert_eq!(committed(&own).await?, [3]);
        Ok(())
    });
}

/// (0034)
#[test]
fn a_position_outside_of_the_log_follows_the_reset_policy() {
    with_topic(1, 10, async |_, own| {
        own.admin().delete_records(&tp(0), Some(5)).await?;
        for (reset, records) in [(AutoOffsetReset::Earliest, 5), (AutoOffsetReset::Latest, 0)] {
            let mut consumer = own.consumer().auto_offset_reset(reset).build()?;
            consumer.assign([tp(0)])?;
            consumer.seek(&tp(0), OffsetSpec::Offset(1))?;
            assert_eq!(run(&mut [&mut consumer], 1000).await?.len(), records);
            consumer.seek(&tp(0), OffsetSpec::Offset(100))?;
            assert_eq!(take(&mut consumer, 1).await.unwrap_err().reason(), Some(Reason::OffsetOutOfRange));
            assert_eq!(run(&mut [&mut consumer], 1000).await?.len(), records);
        }
        Ok(())
    });
}

/// (0031, 0054, 0059, 0067)
#[test]
fn offsets_are_found_by_time() {
    with_topic(1, 0, async |_, own| {
        let producer = own.producer().build()?;
        let consumer = reader(&own).build()?;
        let base = own.now_ms() - 1000;
        assert_eq!((consumer.beginning_offset(&tp(0)).await?, consumer.end_offset(&tp(0)).await?), (0, 0));
        for time in [10, 30, 20] {
            drop(producer.send(Record::to("t").timestamp_ms(base + time)).await?);
        }
        producer.close().await?;
        for (time, offset) in [(0, Some(0)), (10, Some(0)), (20, Some(1)), (31, None)] {
            assert_eq!(consumer.offset_at(&tp(0), OffsetSpec::Timestamp(base + time)).await?, offset);
        }
        assert_eq!(consumer.offset_at(&tp(0), OffsetSpec::MaxTimestamp).await?, Some(1));
        Ok(())
    });
}

/// (0026, 0029, 0051)
#[test]
fn a_wider_assignment_keeps_positions_and_pauses() {
    with_topic(2, 10, async |_, own| {
        let mut consumer = reader(&own).build()?;
        consumer.assign([tp(0)])?;
        take(&mut consumer, 4).await?;
        consumer.pause(&tp(0))?;
        consumer.assign([tp(0), tp(1)])?;
        assert_eq!(run(&mut [&mut consumer], 2000).await?.len(), 10);
        consumer.resume(&tp(0))?;
        assert_eq!(next_offset(&mut consumer).await?, 4);
        consumer.unsubscribe().await?;
        assert!(run(&mut [&mut consumer], 1000).await?.is_empty());
        Ok(())
    });
}

/// (0099, 0140)
#[test]
fn a_commit_keeps_its_metadata() {
    with_topic(2, 10, async |_, own| {
        let position = OffsetAndMetadata { metadata: "grüße\0".to_owned(), ..OffsetAndMetadata::new(4) };
        let consumer = reader(&own).group("g").build()?;
        let offsets = BTreeMap::from([(tp(0), position)]);
        consumer.commit_offsets(&offsets).await?;
        assert_eq!(consumer.committed(&[tp(0), tp(1)]).await?, offsets);
        Ok(())
    });
}

#[test]
fn a_partition_stream_takes_its_records_and_returns_the_unprocessed_ones() {
    with_topic(2, 10, async |_, own| {
        let mut consumer = reader(&own).group("g").auto_commit(false).build()?;
        consumer.assign([tp(0), tp(1)])?;
        sleep(ms(1000)).await;
        let mut stream = consumer.partition_stream(&tp(0))?;
        assert!(consumer.partition_stream(&tp(0)).is_err() && consumer.partition_stream(&tp(2)).is_err());
        for offset in 0..3 {
            assert_eq!(stream.recv().await.unwrap().offset, offset);
        }
        assert_eq!(run(&mut [&mut consumer], 1000).await?.len(), 10);
        consumer.commit().await?;
        assert_eq!(committed(&own).await?, [2, 10]);
        let transaction = own.producer().transactional_id("copy").build()?.begin().await?;
        assert_eq!(transaction.commit_offsets(&consumer).unwrap_err().kind(), &ErrorKind::Invalid);
        drop(stream);
        assert_eq!(next_offset(&mut consumer).await?, 2);
        let mut stream = consumer.partition_stream(&tp(0))?;
        assert_eq!(stream.recv().await.unwrap().offset, 2);
        consumer.close().await?;
        assert!(stream.recv().await.is_none());
        Ok(())
    });
}
