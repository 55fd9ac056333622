import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.DataInputStream;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.common.message.RequestHeaderData;
import org.apache.kafka.common.message.ResponseHeaderData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.Message;
import org.apache.kafka.common.protocol.ObjectSerializationCache;
import org.apache.kafka.common.protocol.Readable;

/**
 * Sends Kafka requests that are written as JSON, and prints the answers as JSON. Kafka's own classes know each request in each
 * version. A line of input has {@code id}, {@code port}, {@code connection}, {@code api}, {@code version} and {@code body}; a line
 * of output has {@code id}, and {@code answer} or {@code error}. With {@code close} instead of a request, the connection is closed.
 */
public final class Wire {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final String MESSAGES = "org.apache.kafka.common.message.";
    private static final int TIMEOUT_MS = 60_000;
    private static final Map<String, Socket> CONNECTIONS = new ConcurrentHashMap<>();

    public static void main(String[] arguments) throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            JsonNode request = JSON.readTree(line);
            // A thread for each, because some requests wait for others.
            Thread thread = new Thread(() -> print(request));
            thread.setDaemon(true);
            thread.start();
        }
    }

    private static void print(JsonNode request) {
        ObjectNode line = JSON.createObjectNode();
        line.set("id", request.get("id"));
        try {
            line.set("answer", answer(request));
        } catch (Exception error) {
            Throwable cause = error instanceof InvocationTargetException ? error.getCause() : error;
            line.put("error", cause.toString());
        }
        synchronized (System.out) {
            System.out.println(line);
        }
    }

    private static JsonNode answer(JsonNode request) throws Exception {
        String name = request.get("connection").asText();
        if (request.has("close")) {
            Socket closed = CONNECTIONS.remove(name);
            if (closed != null) {
                closed.close();
            }
            return JSON.createObjectNode();
        }
        Socket socket = CONNECTIONS.get(name);
        if (socket == null || socket.isClosed()) {
            socket = new Socket("127.0.0.1", request.get("port").asInt());
            socket.setTcpNoDelay(true);
            socket.setSoTimeout(TIMEOUT_MS);
            CONNECTIONS.put(name, socket);
        }
        synchronized (socket) {
            try {
                return exchange(socket, request);
            } catch (Exception error) {
                socket.close();
                throw error;
            }
        }
    }

    private static JsonNode exchange(Socket socket, JsonNode request) throws Exception {
        String api = request.get("api").asText();
        short version = (short) request.get("version").asInt();
        ApiKeys key = Arrays.stream(ApiKeys.values()).filter(each -> each.name.equals(api)).findFirst().orElseThrow();
        Message body = (Message) Class.forName(MESSAGES + api + "RequestDataJsonConverter")
            .getMethod("read", JsonNode.class, short.class).invoke(null, request.get("body"), version);
        RequestHeaderData header = new RequestHeaderData().setRequestApiKey(key.id).setRequestApiVersion(version)
            .setCorrelationId(1).setClientId("beside");
        socket.getOutputStream().write(frame(header, key.requestHeaderVersion(version), body, version));
        if (key == ApiKeys.PRODUCE && request.get("body").get("acks").asInt() == 0) {
            return JSON.createObjectNode();
        }

        DataInputStream input = new DataInputStream(socket.getInputStream());
        byte[] bytes = new byte[input.readInt()];
        input.readFully(bytes);
        ByteBufferAccessor reader = new ByteBufferAccessor(ByteBuffer.wrap(bytes));
        new ResponseHeaderData(reader, key.responseHeaderVersion(version));
        Class<?> data = Class.forName(MESSAGES + api + "ResponseData");
        Object answer = data.getConstructor(Readable.class, short.class).newInstance(reader, version);
        // With `false`, the size of records is written in their place; otherwise they are always empty.
        return (JsonNode) Class.forName(MESSAGES + api + "ResponseDataJsonConverter")
            .getMethod("write", data, short.class, boolean.class).invoke(null, answer, version, false);
    }

    private static byte[] frame(RequestHeaderData header, short headerVersion, Message body, short version) {
        ObjectSerializationCache cache = new ObjectSerializationCache();
        int size = header.size(cache, headerVersion) + body.size(cache, version);
        ByteBuffer buffer = ByteBuffer.allocate(4 + size).putInt(size);
        ByteBufferAccessor writer = new ByteBufferAccessor(buffer);
        header.write(writer, cache, headerVersion);
        body.write(writer, cache, version);
        return buffer.array();
    }
}
