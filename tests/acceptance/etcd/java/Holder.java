import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.support.Observers;

/** The jetcd client of logins.py. */
public class Holder {
  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  public static void main(String[] arguments) throws Exception {
    var client = Client.builder().endpoints("http://127.0.0.1:23790").user(bytes("web")).password(bytes("secret")).build();
    long lease = client.getLeaseClient().grant(10).get().getID();
    client.getKVClient().put(bytes("held/java"), bytes(""), PutOption.builder().withLeaseId(lease).build()).get();
    client.getLeaseClient().keepAlive(lease, Observers.observer(response -> {}));
    client.getWatchClient().watch(bytes("news"), response -> {
      response.getEvents().forEach(event -> System.out.println(event.getKeyValue().getValue().toString(UTF_8)));
    });
    System.in.read();
  }
}
