//! Producers on a healthy cluster.

use super::*;

/// (0008, Java)
#[test]
fn close_delivers_all_records_with_each_level_of_acks() {
    with_topic(3, 0, async |_, own| {
        sleep(ms(500)).await;
        for (partition, acks) in (0..).zip([Acks::None, Acks::Leader, Acks::All]) {
            let producer = own.producer().acks(acks).linger(ms(60_000)).build()?;
            for _ in 0..100 {
                drop(producer.send(Record::to("t").partition(partition)).await?);
            }
            producer.close().await?;
            sleep(ms(100)).await;
            assert_eq!(reader(&own).build()?.end_offset(&tp(partition)).await?, 100, "{acks:?}");
        }
        Ok(())
    });
}

/// (0003, 0053)
#[test]
fn a_record_that_is_too_large_fails_alone_and_close_reports_it() {
    with_topic(1, 0, async |_, own| {
        let producer = own.producer().build()?;
        for bytes in [10, 2 << 20, 10] {
            drop(producer.send(Record::to("t").value(vec![0; bytes])).await?);
        }
        assert_eq!(producer.clone().close().await.unwrap_err().reason(), Some(Reason::RecordTooLarge));
        let counted = producer.statistics();
        assert_eq!((counted.records_acknowledged, counted.records_failed, counted.buffered_bytes), (2, 1, 0));
        assert_eq!(reader(&own).build()?.end_offset(&tp(0)).await?, 2);
        Ok(())
    });
}

/// (0013, 0017, 0070, 0073, Java)
#[test]
fn absent_and_empty_parts_stay_apart_with_each_codec() {
    with_topic(1, 0, async |_, own| {
        let mut consumer = reader(&own).build()?;
        consumer.assign([tp(0)])?;
        let headers =
            [Header::new("a", None), Header::new("", Some("".into())), Header::new("a", Some("b".into()))];
        let text = "ä".repeat(200);
        for codec in
            [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd]
        {
            let producer = own.producer().compression(codec).build()?;
            let empty = RecordRef::to("t");
            for record in
                [empty, empty.key("").value(""), empty.key(&[0xff_u8]).value(&text).headers(&headers)]
            {
                drop(producer.send_ref(record).await?);
            }
            let read = take(&mut consumer, 3).await?;
            assert_eq!((read[0].key_str(), read[0].value_str()), (None, None));
            assert_eq!((read[1].key_str(), read[1].value_str()), (Some(Ok("")), Some(Ok(""))));
            assert!(read[2].key_str().unwrap().is_err());
            assert_eq!((read[2].value_str(), &read[2].headers[..]), (Some(Ok(&*text)), &headers[..]));
            let copy = read[2].detached();
            assert!(copy == read[2] && copy.key.unwrap().is_unique());
        }
        Ok(())
    });
}

/// (0052, Java)
#[test]
fn the_delivery_and_the_consumer_agree_on_the_timestamp() {
    with_topic(1, 0, async |_, own| {
        let appended =
            NewTopic::new("appended").partitions(1).config("message.timestamp.type", "LogAppendTime");
        own.admin().create_topic(appended).await?;
        let producer = own.producer().build()?;
        let earlier = own.now_ms() - 5000;
        for topic in ["t", "appended"] {
            let delivery = producer.send_and_wait(Record::to(topic).timestamp_ms(earlier)).await?;
            let page = own
                .read(&TopicPartition::new(topic, 0), OffsetSpec::Earliest, ReadOptions::default())
                .await?;
            assert_eq!(page.records[0].timestamp_ms, delivery.timestamp_ms);
            assert_eq!(delivery.timestamp_ms == earlier, topic == "t");
        }
        Ok(())
    });
}

/// (0055, Java)
#[test]
fn a_batch_lingers_until_its_time_or_a_flush() {
    with_topic(1, 0, async |_, own| {
        let producer = own.producer().linger(ms(2000)).build()?;
        let start = Instant::now();
        producer.send_and_wait(Record::to("t")).await?;
        assert!(start.elapsed() >= ms(2000));
        let handle = producer.send(Record::to("t")).await?;
        producer.flush().await?;
        assert_eq!(handle.try_result().unwrap()?.offset, Some(1));
        assert!(start.elapsed() < ms(2500));
        Ok(())
    });
}

#[test]
fn a_send_that_does_not_wait_returns_the_record() {
    with_topic(1, 0, async |_, own| {
        let producer = own.producer().buffer_bytes(1000).batch_bytes(1000).linger(ms(60_000)).build()?;
        let record = Record::to("t").value(vec![0; 600]);
        for obstacle in ["looked up", "full"] {
            let refused = producer.try_send(record.clone()).unwrap_err();
            assert!(
                refused.error().kind() == &ErrorKind::WouldBlock && refused.to_string().contains(obstacle)
            );
            assert_eq!(refused.into_record(), record);
            sleep(ms(500)).await;
            drop(producer.try_send_ref(&record)?);
        }
        for kind in [ErrorKind::WouldBlock, ErrorKind::Broker(ErrorCode::UnknownTopicOrPartition)] {
            assert_eq!(producer.try_send_ref(RecordRef::to("missing")).unwrap_err().kind(), &kind);
            sleep(ms(3000)).await;
        }
        Ok(())
    });
}
