package strandline.compat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.internals.AppInfoParser;

/** Driver of kafka-clients (Java): a line of JSON in, a line out. {@code ops/tests/README.md} has the protocol. */
public final class Main {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static String bootstrap;
    private static Member member;
    private static Session session;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[arguments.length - 1];
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            ObjectNode answer = JSON.createObjectNode();
            try {
                answer(JSON.readTree(line), answer);
                answer.put("ok", true);
            } catch (Exception error) {
                error.printStackTrace();
                answer.put("error", error.toString());
            }
            System.out.println(answer);
        }
        System.exit(0);
    }

    private static void answer(JsonNode request, ObjectNode answer) throws Exception {
        String topic = request.path("topic").asText();
        switch (request.get("do").asText()) {
            case "version" -> answer.put("version", AppInfoParser.getVersion());
            case "create" -> create(topic, request);
            case "produce" -> Produce.run(bootstrap, topic, request, answer);
            case "join" -> {
                member = new Member(bootstrap, topic, request);
                member.start();
            }
            case "state" -> member.state(answer);
            case "leave" -> member.leave(answer);
            case "lookup" -> lookup(topic, request.get("timestamp").asLong(), answer);
            case "configs" -> configs(topic, request, answer);
            case "groups" -> groups(request.get("group").asText(), answer);
            case "delete" -> delete(topic, request.get("group").asText());
            case "init" -> Transactor.init(bootstrap, request);
            case "transact" -> Transactor.call(request);
            case "open" -> session = new Session(bootstrap, request);
            case "session" -> session.call(request, answer);
            case "scenarios" -> answer.put("passed", Scenarios.run(bootstrap, topic));
            case "programs" -> answer.put("na", "see the tools");
            default -> throw new IllegalArgumentException(request.toString());
        }
    }

    static Properties properties(Object... pairs) {
        Properties properties = login();
        for (int n = 0; n < pairs.length; n += 2) {
            properties.put(pairs[n], pairs[n + 1]);
        }
        return properties;
    }

    /** How to log in, if the cluster wants it. */
    private static Properties login() {
        Properties properties = new Properties();
        String told = System.getenv("COMPAT_LOGIN");
        if (told == null) {
            return properties;
        }
        try {
            JsonNode login = JSON.readTree(told);
            properties.put("ssl.truststore.type", "PEM");
            properties.put("ssl.truststore.location", login.get("ca").asText());
            if (login.has("certificate")) {
                properties.put("security.protocol", "SSL");
                properties.put("ssl.keystore.type", "PEM");
                properties.put("ssl.keystore.certificate.chain", Files.readString(Path.of(login.get("certificate").asText())));
                properties.put("ssl.keystore.key", Files.readString(Path.of(login.get("key").asText())));
                return properties;
            }
            String mechanism = login.get("mechanism").asText();
            properties.put("security.protocol", "SASL_SSL");
            properties.put("sasl.mechanism", mechanism);
            if (login.has("token_file")) {
                String url = Path.of(login.get("token_file").asText()).toUri().toString();
                System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", url);
                properties.put("sasl.oauthbearer.token.endpoint.url", url);
                properties.put("sasl.login.callback.handler.class",
                    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler");
                properties.put("sasl.jaas.config",
                    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;");
                return properties;
            }
            String module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            properties.put("sasl.jaas.config", String.format(
                "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";",
                module, login.get("user").asText(), login.get("password").asText()));
            return properties;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private static Admin admin() {
        return Admin.create(properties("bootstrap.servers", bootstrap));
    }

    private static void create(String topic, JsonNode request) throws Exception {
        try (Admin admin = admin()) {
            int partitions = request.get("partitions").asInt();
            short replicas = (short) request.get("replicas").asInt();
            admin.createTopics(List.of(new NewTopic(topic, partitions, replicas))).all().get(30, TimeUnit.SECONDS);
        }
    }

    private static void lookup(String topic, long timestamp, ObjectNode answer) {
        ObjectNode offsets = answer.putObject("offsets");
        Properties settings = properties("bootstrap.servers", bootstrap);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            Map<TopicPartition, Long> asked = consumer.partitionsFor(topic).stream()
                .collect(Collectors.toMap(p -> new TopicPartition(topic, p.partition()), p -> timestamp));
            consumer.offsetsForTimes(asked).forEach((place, found) ->
                offsets.put(Integer.toString(place.partition()), found == null ? -1 : found.offset()));
        }
    }

    private static void configs(String topic, JsonNode request, ObjectNode answer) throws Exception {
        String key = request.get("key").asText();
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        ConfigEntry entry = new ConfigEntry(key, request.get("value").asText());
        try (Admin admin = admin()) {
            Map<ConfigResource, java.util.Collection<AlterConfigOp>> change =
                Map.of(resource, List.of(new AlterConfigOp(entry, AlterConfigOp.OpType.SET)));
            admin.incrementalAlterConfigs(change).all().get(30, TimeUnit.SECONDS);
            var described = admin.describeConfigs(List.of(resource)).all().get(30, TimeUnit.SECONDS);
            answer.put("value", described.get(resource).get(key).value());
        }
    }

    private static void groups(String group, ObjectNode answer) throws Exception {
        try (Admin admin = admin()) {
            var listed = admin.listGroups().all().get(30, TimeUnit.SECONDS);
            var described = admin.describeConsumerGroups(List.of(group)).all().get(30, TimeUnit.SECONDS);
            Map<TopicPartition, OffsetAndMetadata> offsets =
                admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get(30, TimeUnit.SECONDS);
            answer.put("listed", listed.stream().anyMatch(each -> each.groupId().equals(group)));
            answer.put("state", described.get(group).groupState().toString());
            ObjectNode committed = answer.putObject("committed");
            offsets.forEach((place, at) -> committed.put(Integer.toString(place.partition()), at.offset()));
        }
    }

    private static void delete(String topic, String group) throws Exception {
        try (Admin admin = admin()) {
            admin.deleteConsumerGroups(List.of(group)).all().get(30, TimeUnit.SECONDS);
            admin.deleteTopics(List.of(topic)).all().get(30, TimeUnit.SECONDS);
        }
    }

    private Main() {}
}
