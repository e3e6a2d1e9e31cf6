import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.election.NoLeaderException;
import io.etcd.jetcd.election.NotLeaderException;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent.EventType;
import io.etcd.jetcd.watch.WatchResponse;
import java.util.List;
import java.util.concurrent.LinkedBlockingQueue;

/** Calls the nodes in ETCD_URLS with jetcd. Each check has its name in front of its keys. */
public class Calls {
  static final String[] URLS = System.getenv("ETCD_URLS").split(",");
  static final Client client = Client.builder().endpoints(URLS).build();
  static final KV kv = client.getKVClient();
  static final ByteSequence A = ByteSequence.from("a", UTF_8), B = ByteSequence.from("b", UTF_8);
  static boolean failed;

  interface Check {
    void run(ByteSequence key) throws Exception;
  }

  public static void main(String[] arguments) {
    check("put", key -> {
      put(key, A);
      equal(A, kv.put(key, B, PutOption.builder().withPrevKV().build()).get().getPrevKv().getValue());
    });
    check("get", key -> {
      var bytes = ByteSequence.from(new byte[] {0, -1});
      long revision = put(key, bytes);
      var got = kv.get(key).get().getKvs().get(0);
      equal(List.of(bytes, revision, 1L), List.of(got.getValue(), got.getModRevision(), got.getVersion()));
    });
    check("range", key -> {
      put(key.concat(A), A);
      put(key.concat(B), B);
      var page = kv.get(key, GetOption.builder().isPrefix(true).withLimit(1).withSortOrder(GetOption.SortOrder.DESCEND).build()).get();
      equal(List.of(B, 2L, true), List.of(page.getKvs().get(0).getValue(), page.getCount(), page.isMore()));
    });
    check("delete", key -> {
      put(key, A);
      put(key.concat(B), B);
      equal(2L, kv.delete(key, DeleteOption.builder().isPrefix(true).build()).get().getDeleted());
      equal(0L, kv.get(key).get().getCount());
    });
    check("transaction", key -> {
      var absent = new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0));
      equal(true, kv.txn().If(absent).Then(Op.put(key, A, PutOption.DEFAULT)).commit().get().isSucceeded());
      var again = kv.txn().If(absent).Else(Op.get(key, GetOption.DEFAULT)).commit().get();
      equal(A, again.getGetResponses().get(0).getKvs().get(0).getValue());
    });
    check("compact", key -> {
      var old = GetOption.builder().withRevision(put(key, A)).build();
      long newest = put(key, B);
      equal(A, kv.get(key, old).get().getKvs().get(0).getValue());
      kv.compact(newest).get();
      equal(true, kv.get(key, old).handle((got, error) -> String.valueOf(error)).get().contains("has been compacted"));
    });
    check("watch", key -> {
      var responses = new LinkedBlockingQueue<WatchResponse>();
      var options = WatchOption.builder().withRevision(put(key, A)).withPrevKV(true).build();
      try (var watcher = client.getWatchClient().watch(key, options, response -> responses.add(response))) {
        equal(A, responses.take().getEvents().get(0).getKeyValue().getValue());
        kv.delete(key).get();
        var event = responses.take().getEvents().get(0);
        equal(List.of(EventType.DELETE, A), List.of(event.getEventType(), event.getPrevKV().getValue()));
      }
    });
    check("lease", key -> {
      var leases = client.getLeaseClient();
      long lease = leases.grant(60).get().getID();
      kv.put(key, A, PutOption.builder().withLeaseId(lease).build()).get();
      equal(60L, leases.keepAliveOnce(lease).get().getTTL());
      equal(List.of(key), leases.timeToLive(lease, LeaseOption.builder().withAttachedKeys().build()).get().getKeys());
      leases.revoke(lease).get();
      equal(0L, kv.get(key).get().getCount());
    });
    check("lock", key -> {
      var locks = client.getLockClient();
      var held = locks.lock(key, lease()).get();
      var queued = new LinkedBlockingQueue<WatchResponse>();
      var options = WatchOption.builder().isPrefix(true).withRevision(held.getHeader().getRevision() + 1).build();
      try (var watcher = client.getWatchClient().watch(key, options, response -> queued.add(response))) {
        var waiting = locks.lock(key, lease());
        var second = queued.take().getEvents().get(0).getKeyValue().getKey();
        equal(false, waiting.isDone());
        locks.unlock(held.getKey()).get();
        equal(second, waiting.get().getKey());
      }
      equal(true, locks.lock(key, 404).handle((got, error) -> String.valueOf(error)).get().contains("requested lease not found"));
    });
    check("election", key -> {
      var elections = client.getElectionClient();
      equal(true, elections.leader(key).handle((got, error) -> causedBy(error, NoLeaderException.class)).get());
      var first = elections.campaign(key, lease(), A).get().getLeader();
      var observed = new LinkedBlockingQueue<Object>();
      elections.observe(key, new Election.Listener() {
        public void onNext(LeaderResponse response) { observed.add(response.getKv().getValue()); }
        public void onError(Throwable error) { observed.add(error); }
        public void onCompleted() { observed.add("the end of the stream"); }
      });
      equal(A, observed.take());
      var second = elections.campaign(key, lease(), key);
      elections.proclaim(first, B).get();
      equal(List.of(B, B), List.of(observed.take(), elections.leader(key).get().getKv().getValue()));
      elections.resign(first).get();
      equal(key, observed.take());
      equal(second.get().getLeader().getKey(), elections.leader(key).get().getKv().getKey());
      equal(true, elections.proclaim(first, A).handle((got, error) -> causedBy(error, NotLeaderException.class)).get());
    });
    check("members", key -> {
      var members = client.getClusterClient().listMember().get().getMembers();
      equal(List.of(URLS), members.stream().map(member -> member.getClientURIs().get(0).toString()).sorted().toList());
    });
    check("status", key -> {
      long leader = client.getMaintenanceClient().statusMember(URLS[0]).get().getLeader();
      equal(true, client.getClusterClient().listMember().get().getMembers().stream().anyMatch(member -> member.getId() == leader));
      equal(List.of(), client.getMaintenanceClient().listAlarms().get().getAlarms());
    });
    System.exit(failed ? 1 : 0);
  }

  static void check(String name, Check check) {
    try {
      check.run(ByteSequence.from(name, UTF_8));
      System.out.println("ok " + name);
    } catch (Exception | AssertionError error) {
      failed = true;
      System.out.println("not ok " + name);
      error.printStackTrace();
    }
  }

  static long put(ByteSequence key, ByteSequence value) throws Exception {
    return kv.put(key, value).get().getHeader().getRevision();
  }

  static long lease() throws Exception {
    return client.getLeaseClient().grant(60).get().getID();
  }

  static boolean causedBy(Throwable error, Class<?> type) {
    return error != null && (type.isInstance(error) || causedBy(error.getCause(), type));
  }

  static void equal(Object expected, Object got) {
    if (!expected.equals(got)) throw new AssertionError("expected " + expected + ", got " + got);
  }
}
