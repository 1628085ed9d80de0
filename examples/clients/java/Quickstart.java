import static java.nio.charset.StandardCharsets.UTF_8;

import io.nats.client.Connection;
import io.nats.client.Nats;
import io.nats.client.api.ConsumerConfiguration;
import io.nats.client.api.KeyValueConfiguration;
import io.nats.client.api.KeyValueEntry;
import io.nats.client.api.KeyValueWatcher;
import io.nats.client.api.ObjectStoreConfiguration;
import io.nats.client.api.StreamConfiguration;
import java.io.ByteArrayOutputStream;
import java.time.Duration;
import java.util.concurrent.LinkedBlockingQueue;

/** Subscribes, pulls, watches a key and reads an object with nats.java. */
public class Quickstart {
    private static final String NAME = "quickstart-java";
    private static final Duration TIMEOUT = Duration.ofSeconds(5);

    public static void main(String[] args) throws Exception {
        try (var nc = Nats.connect(System.getenv().getOrDefault("NATS_URL", "nats://127.0.0.1:4222"))) {
            stream(nc);
            keyValue(nc);
            objectStore(nc);
        }
    }

    private static void stream(Connection nc) throws Exception {
        var config = StreamConfiguration.builder().name(NAME).subjects(NAME + ".>").replicas(3).build();
        nc.jetStreamManagement().addStream(config);
        var js = nc.jetStream();
        js.publish(NAME + ".orders", "one book".getBytes(UTF_8));

        var subscription = js.subscribe(NAME + ".>");
        var msg = subscription.nextMessage(TIMEOUT);
        expect("subscribe", msg.getData(), "one book");
        msg.ackSync(TIMEOUT);
        subscription.unsubscribe();

        var worker = js.getStreamContext(NAME)
                .createOrUpdateConsumer(ConsumerConfiguration.builder().durable("worker").build());
        msg = worker.next();
        expect("pull", msg.getData(), "one book");
        msg.ackSync(TIMEOUT);

        nc.jetStreamManagement().deleteStream(NAME);
    }

    private static void keyValue(Connection nc) throws Exception {
        nc.keyValueManagement().create(KeyValueConfiguration.builder(NAME).replicas(3).build());
        var kv = nc.keyValue(NAME);
        kv.put("color", "red");

        var entries = new LinkedBlockingQueue<KeyValueEntry>();
        var watcher = kv.watch("color", new KeyValueWatcher() {
            @Override
            public void watch(KeyValueEntry entry) {
                entries.add(entry);
            }

            @Override
            public void endOfData() {}
        });
        expect("watch current", entries.take().getValue(), "red");
        kv.put("color", "blue");
        expect("watch update", entries.take().getValue(), "blue");
        watcher.unsubscribe();

        nc.keyValueManagement().delete(NAME);
    }

    private static void objectStore(Connection nc) throws Exception {
        nc.objectStoreManagement().create(ObjectStoreConfiguration.builder(NAME).replicas(3).build());
        var store = nc.objectStore(NAME);
        var report = "0123456789".repeat(500_000);
        store.put("report", report.getBytes(UTF_8));

        var content = new ByteArrayOutputStream();
        store.get("report", content);
        expect("object get", content.toByteArray(), report);

        nc.objectStoreManagement().delete(NAME);
    }

    private static void expect(String step, byte[] data, String want) {
        var got = new String(data, UTF_8);
        if (!got.equals(want)) {
            throw new IllegalStateException("%s: got \"%.40s\", want \"%.40s\"".formatted(step, got, want));
        }
        System.out.println(step + ": ok");
    }
}
