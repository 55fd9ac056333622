//! A bucket in memory, on simulated time and with faults.
//!
//! A test keeps one handle, and gives each node another from [`SimBucket::connect`]. The faults of the test's
//! handle hit all nodes, and those of a node's handle only that node. Listings are always shuffled.

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_bucket::{Bucket, BucketCall, BucketError, Entry, ListedObject, PartitionDir, UploadSizes};

/// Sizes with which a few records fill blocks, objects and runs.
pub const SMALL_SIZES: UploadSizes =
    UploadSizes { object_bytes: 4 << 10, block_bytes: 1 << 10, run_objects: 3 };
/// Every call takes time, so that a loop of calls cannot stop the clock.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// The faults of a handle. Shares are between 0 and 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// All calls fail without an effect.
    pub outage: bool,
    /// Time that each call takes.
    pub delay: Duration,
    /// Further time that each put of records takes.
    pub upload_delay: Duration,
    /// Upper bound of a further, random time.
    pub jitter: Duration,
    /// Share of the calls that fail. Such a write takes effect at once, late or never.
    pub errors: f64,
    /// Share of the reads of records that return a flipped bit.
    pub flips: f64,
    /// Share of the objects with records that reads and listings do not find.
    pub losses: f64,
}

/// A write that has taken effect, or may still do so.
#[derive(Clone, Debug)]
pub struct Write {
    pub path: String,
    /// `None` deletes the object.
    pub content: Option<Bytes>,
}

/// The calls of all nodes, failed ones too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub puts: u64,
    pub gets: u64,
    pub lists: u64,
    pub deletes: u64,
    pub bytes_read: u64,
}

/// A handle to a bucket. Its clones share its faults.
#[derive(Clone)]
pub struct SimBucket {
    store: Arc<Mutex<Store>>,
    own: Arc<Mutex<Route>>,
    /// The route of the handle from which this one was made.
    parent: Arc<Mutex<Route>>,
}

#[derive(Default)]
struct Route {
    faults: Faults,
    elsewhere: Option<Arc<Mutex<Store>>>,
    /// Puts of records that are under way.
    uploads: usize,
    refuses_listings: bool,
}

struct Store {
    objects: BTreeMap<String, Bytes>,
    /// Writes since the last [`SimBucket::take_writes`].
    writes: Vec<Write>,
    /// Writes whose callers have failed, died or given up.
    late: Vec<Write>,
    overlooked: BTreeSet<String>,
    /// The directory whose next new object vanishes.
    doomed: Option<String>,
    /// The objects that have vanished, and were not written again under their name.
    lost: BTreeMap<String, Bytes>,
    deleted: BTreeMap<String, Bytes>,
    counts: Counts,
    uploads_max: usize,
    rng: StdRng,
}

/// Whether a path is that of an object with records, and not that of an id or a log start.
pub fn has_records(path: &str) -> bool {
    path.split('/').count() == 5
}

impl SimBucket {
    pub fn new(seed: u64) -> SimBucket {
        let store = Store {
            objects: BTreeMap::new(),
            writes: Vec::new(),
            late: Vec::new(),
            overlooked: BTreeSet::new(),
            doomed: None,
            lost: BTreeMap::new(),
            deleted: BTreeMap::new(),
            counts: Counts::default(),
            uploads_max: 0,
            rng: StdRng::seed_from_u64(seed),
        };
        SimBucket { store: Arc::new(Mutex::new(store)), own: Arc::default(), parent: Arc::default() }
    }

    /// Returns a handle for one node.
    pub fn connect(&self) -> SimBucket {
        SimBucket { store: self.store.clone(), own: Arc::default(), parent: self.own.clone() }
    }

    pub fn set_faults(&self, faults: Faults) {
        self.own.lock().faults = faults;
    }

    pub fn set_outage(&self, outage: bool) {
        self.own.lock().faults.outage = outage;
    }

    pub fn set_delay(&self, delay: Duration) {
        self.own.lock().faults.delay = delay;
    }

    /// Takes the permission to list from this handle, or gives it back.
    pub fn refuse_listings(&self, refuses: bool) {
        self.own.lock().refuses_listings = refuses;
    }

    /// Lets the next new object with records below a directory vanish for good, although its put succeeds.
    pub fn lose_next(&self, dir: Option<&str>) {
        self.store.lock().doomed = dir.map(|dir| format!("{dir}/"));
    }

    /// Brings back the objects that [`Self::lose_next`] has taken, as an operator with a copy would.
    pub fn put_back(&self) {
        let store = &mut *self.store.lock();
        store.overlooked.extend(store.lost.keys().cloned());
        store.objects.append(&mut store.lost);
    }

    /// Sends all calls to another bucket, or with `None` to this one again.
    pub fn redirect(&self, to: Option<&SimBucket>) {
        self.own.lock().elsewhere = to.map(|other| other.store.clone());
    }

    /// Lets this share of the late writes take effect. The others go on waiting.
    pub fn land_late_writes(&self, share: f64) {
        let mut store = self.store.lock();
        for write in std::mem::take(&mut store.late) {
            store.overlooked.insert(write.path.clone());
            match store.rng.random_bool(share) {
                true => drop(store.apply(write)),
                false => store.late.push(write),
            }
        }
    }
}

/// Access for the test itself, without faults and without time.
impl SimBucket {
    /// All paths, sorted as text.
    pub fn paths(&self) -> Vec<String> {
        self.store.lock().objects.keys().cloned().collect()
    }

    /// The paths of the objects with records, by partition and first offset.
    pub fn record_paths(&self) -> Vec<String> {
        let mut paths = self.paths();
        paths.retain(|path| has_records(path));
        paths.sort_by_cached_key(|path| {
            let parts: Vec<&str> = path.split('/').collect();
            (parts[..3].join("/"), parts[4].split('-').next().and_then(|base| base.parse::<i64>().ok()))
        });
        paths
    }

    /// The objects below a directory.
    pub fn listing(&self, prefix: &str) -> Vec<ListedObject> {
        self.store.lock().listing(prefix)
    }

    pub fn object(&self, path: &str) -> Option<Bytes> {
        self.store.lock().objects.get(path).cloned()
    }

    pub fn insert(&self, path: &str, content: Bytes) {
        self.store.lock().apply(Write { path: path.to_owned(), content: Some(content) });
    }

    pub fn remove(&self, path: &str) -> Option<Bytes> {
        self.store.lock().apply(Write { path: path.to_owned(), content: None })
    }

    /// Flips a bit of the byte at `position`. A second call repairs the object.
    pub fn flip_bit(&self, path: &str, position: usize) {
        self.insert(path, flipped(&self.object(path).expect("the object exists"), position));
    }

    /// The objects that [`Self::lose_next`] has taken.
    pub fn lost(&self) -> Vec<ListedObject> {
        let listed = |(path, content): (&String, &Bytes)| ListedObject {
            path: path.clone(),
            bytes: content.len() as u64,
        };
        self.store.lock().lost.iter().map(listed).collect()
    }

    /// Returns a separate bucket with the same objects, and with the deleted ones that `revives` chooses.
    pub fn copy(&self, revives: impl Fn(&str) -> bool) -> SimBucket {
        let copy = SimBucket::default();
        let store = self.store.lock();
        let all = store.deleted.iter().filter(|(path, _)| revives(path)).chain(&store.objects);
        copy.store.lock().objects = all.map(|(path, content)| (path.clone(), content.clone())).collect();
        copy
    }

    pub fn counts(&self) -> Counts {
        self.store.lock().counts
    }

    /// Whether a node that has listed its directory may not know an object: it came late, or counted as lost.
    pub fn may_be_overlooked(&self, path: &str) -> bool {
        self.store.lock().overlooked.contains(path)
    }

    /// The most puts of records that one handle has had under way.
    pub fn uploads_max(&self) -> usize {
        self.store.lock().uploads_max
    }

    /// The writes that have taken effect since the last call, in their order.
    pub fn take_writes(&self) -> Vec<Write> {
        std::mem::take(&mut self.store.lock().writes)
    }

    /// Like [`Self::take_writes`], for the paths that begin with `prefix`.
    pub fn take_writes_below(&self, prefix: &str) -> Vec<Write> {
        self.store.lock().writes.extract_if(.., |write| write.path.starts_with(prefix)).collect()
    }
}

impl Default for SimBucket {
    fn default() -> Self {
        SimBucket::new(0)
    }
}

impl std::fmt::Debug for SimBucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimBucket")
    }
}

impl Bucket for SimBucket {
    fn put<'a>(&'a self, path: &'a str, content: Bytes) -> BucketCall<'a, ()> {
        Box::pin(async move {
            let mut call = Call::begin(self, |counts| counts.puts += 1);
            if has_records(path) {
                call.count_upload();
                call.faults.delay += call.faults.upload_delay;
            }
            call.write(Write { path: path.to_owned(), content: Some(content) }).await
        })
    }

    fn get_range<'a>(&'a self, path: &'a str, range: Range<u64>) -> BucketCall<'a, Bytes> {
        Box::pin(async move {
            let call = Call::begin(self, |counts| counts.gets += 1);
            call.travel().await?;
            let mut store = call.store.lock();
            let object = store.objects.get(path).filter(|_| !call.misses(path));
            let object = object.ok_or_else(|| BucketError::NotFound(path.to_owned()))?;
            let end = range.end.min(object.len() as u64);
            if range.start >= end {
                return Err(BucketError::Unavailable(format!("{path} has no bytes in {range:?}")));
            }
            let bytes = object.slice(range.start as usize..end as usize);
            store.counts.bytes_read += bytes.len() as u64;
            match has_records(path) && store.rng.random_bool(call.faults.flips) {
                true => Ok(flipped(&bytes, store.rng.random_range(0..bytes.len()))),
                false => Ok(bytes),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, Vec<ListedObject>> {
        Box::pin(async move {
            let call = Call::begin(self, |counts| counts.lists += 1);
            // The listing is from the start of the call, so it lacks the writes that end meanwhile.
            let mut listing = call.store.lock().listing(prefix);
            call.travel().await?;
            if self.own.lock().refuses_listings {
                return Err(BucketError::Unavailable(format!("cannot list {prefix}: AccessDenied")));
            }
            let mut store = call.store.lock();
            store.overlooked.extend(listing.extract_if(.., |it| call.misses(&it.path)).map(|it| it.path));
            listing.shuffle(&mut store.rng);
            Ok(listing)
        })
    }

    fn delete<'a>(&'a self, path: &'a str) -> BucketCall<'a, ()> {
        Box::pin(async move {
            let call = Call::begin(self, |counts| counts.deletes += 1);
            call.write(Write { path: path.to_owned(), content: None }).await
        })
    }
}

impl Store {
    fn apply(&mut self, write: Write) -> Option<Bytes> {
        self.writes.push(write.clone());
        // A trim has overtaken this put, so the listing of its cleanup may be over.
        if write.content.is_some() && self.is_below_start(&write.path) {
            self.overlooked.insert(write.path.clone());
        }
        let Write { path, content } = write;
        let Some(content) = content else {
            let content = self.objects.remove(&path)?;
            self.deleted.insert(path, content.clone());
            return Some(content);
        };
        let is_new = has_records(&path) && !self.objects.contains_key(&path);
        if self.doomed.take_if(|dir| is_new && path.starts_with(dir.as_str())).is_some() {
            self.lost.insert(path, content);
            return None;
        }
        self.lost.remove(&path);
        self.objects.insert(path, content)
    }

    /// Whether an object with records ends at or below a `.start` object of its partition.
    fn is_below_start(&self, path: &str) -> bool {
        let Some(dir) = path.rsplitn(3, '/').nth(2).and_then(PartitionDir::of) else { return false };
        let Some(Entry::Object(_, name)) = dir.parse(path) else { return false };
        self.listing(&dir.path())
            .iter()
            .any(|it| matches!(dir.parse(&it.path), Some(Entry::Start(_, start)) if name.end <= start))
    }

    fn listing(&self, prefix: &str) -> Vec<ListedObject> {
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let below = self.objects.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        below
            .map(|(path, content)| ListedObject { path: path.clone(), bytes: content.len() as u64 })
            .collect()
    }
}

fn flipped(bytes: &[u8], position: usize) -> Bytes {
    let mut bytes = bytes.to_vec();
    bytes[position] ^= 1;
    bytes.into()
}

/// One call, with the store and the faults that applied when it began.
struct Call<'a> {
    handle: &'a SimBucket,
    store: Arc<Mutex<Store>>,
    faults: Faults,
    is_upload: bool,
    /// Becomes a late write if the call ends without it.
    unfinished: Option<Write>,
}

impl Call<'_> {
    fn begin(handle: &SimBucket, count: fn(&mut Counts)) -> Call<'_> {
        let own = handle.own.lock();
        let parent = handle.parent.lock();
        let store = own.elsewhere.as_ref().or(parent.elsewhere.as_ref()).unwrap_or(&handle.store).clone();
        count(&mut store.lock().counts);
        let one = own.faults;
        let all = parent.faults;
        let faults = Faults {
            outage: one.outage || all.outage,
            delay: one.delay + all.delay,
            upload_delay: one.upload_delay + all.upload_delay,
            jitter: one.jitter + all.jitter,
            errors: one.errors.max(all.errors),
            flips: one.flips.max(all.flips),
            losses: one.losses.max(all.losses),
        };
        Call { handle, store, faults, is_upload: false, unfinished: None }
    }

    fn count_upload(&mut self) {
        let mut route = self.handle.own.lock();
        let mut store = self.handle.store.lock();
        route.uploads += 1;
        store.uploads_max = store.uploads_max.max(route.uploads);
        self.is_upload = true;
    }

    async fn travel(&self) -> Result<(), BucketError> {
        let jitter = self.faults.jitter.mul_f64(self.store.lock().rng.random());
        tokio::time::sleep((self.faults.delay + jitter).max(DELAY_MIN)).await;
        match self.faults.outage || self.store.lock().rng.random_bool(self.faults.errors) {
            true => Err(BucketError::Unavailable("the simulated bucket does not respond".to_owned())),
            false => Ok(()),
        }
    }

    async fn write(mut self, write: Write) -> Result<(), BucketError> {
        self.unfinished = (!self.faults.outage).then_some(write);
        let result = self.travel().await;
        if let Some(write) = self.unfinished.take() {
            let mut store = self.store.lock();
            match if result.is_ok() { 0 } else { store.rng.random_range(0..3) } {
                0 => drop(store.apply(write)),
                1 => store.late.push(write),
                _ => {}
            }
        }
        result
    }

    /// Whether an object counts as lost. That depends on its path, so that all calls agree.
    fn misses(&self, path: &str) -> bool {
        let percent = path.bytes().fold(0, |hash, byte| (hash * 31 + u32::from(byte)) % 100);
        has_records(path) && f64::from(percent) < self.faults.losses * 100.0
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.handle.own.lock().uploads -= usize::from(self.is_upload);
        self.store.lock().late.extend(self.unfinished.take());
    }
}
