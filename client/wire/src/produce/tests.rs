use super::*;
use crate::v1::Acks;
use proptest::prelude::*;

const LIMIT: usize = 1 << 20;

fn requests() -> impl Strategy<Value = Vec<ProduceRequest>> {
    let partition = (
        proptest::collection::vec(any::<u8>(), 0..20),
        any::<i32>(),
        any::<i32>(),
        proptest::collection::vec(any::<u8>(), 0..3000),
    )
        .prop_map(|(topic_id, partition, leader_epoch, batches)| ProducePartition {
            topic_id: topic_id.into(),
            partition,
            leader_epoch,
            batches: batches.into(),
        });
    let request = (any::<u64>(), 0..3_i32, any::<u32>(), proptest::collection::vec(partition, 0..5))
        .prop_map(|(request_id, acks, timeout_ms, partitions)| ProduceRequest {
            request_id,
            acks,
            timeout_ms,
            partitions,
            transactional_id: "t".repeat(request_id as usize % 3),
        });
    proptest::collection::vec(request, 0..4)
}

/// Encodes a request as tonic does.
fn plain(request: &ProduceRequest) -> Vec<u8> {
    let message = request.encode_to_vec();
    let mut out = vec![0];
    out.extend((message.len() as u32).to_be_bytes());
    out.extend(message);
    out
}

/// Decodes all requests in `bytes`, cut into frames of these sizes in turn. Also returns whether the bytes
/// end between two requests.
fn read(mut bytes: Bytes, sizes: &[usize]) -> Result<(Vec<ProduceRequest>, bool), Status> {
    let mut requests = RequestDecoder::new(LIMIT);
    let mut taken = Vec::new();
    for size in sizes.iter().cycle() {
        while let Some(request) = requests.take()? {
            taken.push(request);
        }
        if bytes.is_empty() {
            break;
        }
        requests.push(bytes.split_to((*size).min(bytes.len())));
    }
    Ok((taken, requests.is_between_requests()))
}

proptest! {
    #[test]
    fn the_pieces_of_a_request_add_up_to_the_bytes_that_tonic_sends(requests in requests()) {
        for request in requests {
            // Only the transactional id has another place: the pieces have it before the partitions.
            let sent = Vec::from(encode_in_pieces(request.clone())).concat();
            prop_assert_eq!(sent.len(), plain(&request).len());
            prop_assert_eq!(&ProduceRequest::decode(&sent[PREFIX..]).unwrap(), &request);
            prop_assert!(!request.transactional_id.is_empty() || sent == plain(&request));
        }
    }

    #[test]
    fn decoded_requests_do_not_depend_on_how_the_stream_is_cut(
        requests in requests(),
        sizes in proptest::collection::vec(1_usize..5000, 1..6),
    ) {
        let bytes: Vec<u8> = requests.iter().flat_map(plain).collect();
        prop_assert_eq!(read(bytes.into(), &sizes).unwrap(), (requests, true));
    }

    #[test]
    fn arbitrary_bytes_are_decoded_or_refused(
        bytes in proptest::collection::vec(prop_oneof![4 => 0_u8..40, 1 => any::<u8>()], 0..600),
        sizes in proptest::collection::vec(1_usize..100, 1..4),
    ) {
        let _ = read(bytes.into(), &sizes);
    }
}

#[test]
fn batches_are_not_copied_when_encoded_or_when_received_in_one_frame() {
    let batch = Bytes::from(vec![7; 10_000]);
    let partition = ProducePartition { batches: batch.clone(), ..Default::default() };
    let request = ProduceRequest { partitions: vec![partition.clone(), partition], ..Default::default() };
    let out = encode_in_pieces(request);
    assert_eq!(out.iter().filter(|piece| piece.as_ptr() == batch.as_ptr()).count(), 2);
    let mut requests = RequestDecoder::new(LIMIT);
    out.into_iter().for_each(|piece| requests.push(piece));
    let request = requests.take().unwrap().unwrap();
    assert!(request.partitions.iter().all(|partition| partition.batches.as_ptr() == batch.as_ptr()));
    assert!(requests.is_between_requests());
}

#[test]
fn oversized_compressed_and_invalid_messages_are_refused() {
    let refused = |bytes: Vec<u8>| read(bytes.into(), &[9]).unwrap_err().code();
    let mut too_long = vec![0];
    too_long.extend((LIMIT as u32 + 1).to_be_bytes());
    assert_eq!(refused(too_long), tonic::Code::OutOfRange);
    let acks = Acks::Leader as i32;
    let mut compressed = plain(&ProduceRequest { acks, ..Default::default() });
    compressed[0] = 1;
    assert_eq!(refused(compressed), tonic::Code::Unimplemented);
    assert_eq!(refused(vec![0, 0, 0, 0, 1, 0xff]), tonic::Code::InvalidArgument);
}

#[test]
fn more_partitions_than_a_batch_each_has_room_for_are_refused_before_they_are_decoded() {
    let take = |partitions: usize| {
        let empty = [PARTITIONS as u8 * 8 + WireType::LengthDelimited as u8, 0];
        let mut bytes = BytesMut::from(&[0; 1][..]);
        bytes.put_u32(2 * partitions as u32);
        bytes.put(&*empty.repeat(partitions));
        let mut requests = RequestDecoder::new(MESSAGE_BYTES_MAX);
        requests.push(bytes.split_to(1 << 20).freeze());
        requests.push(bytes.freeze());
        requests.take().map(|request| request.unwrap().partitions.len())
    };
    assert_eq!(take(1 << 20).unwrap(), 1 << 20);
    assert_eq!(take((1 << 20) + 1).unwrap_err().code(), tonic::Code::OutOfRange);
}

#[test]
fn a_stream_may_end_only_between_requests() {
    let whole: Bytes = plain(&ProduceRequest { request_id: 300, ..Default::default() }).into();
    for end in 1..whole.len() {
        assert!(!read(whole.slice(..end), &[2]).unwrap().1, "after {end} bytes");
    }
}
