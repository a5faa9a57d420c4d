package klamm;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;

/** Calls the methods {@code on_NAME} of the worker in suite.py that has started this JVM. */
final class Suite {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final int PORT = Integer.getInteger("klamm.suite.port");
    private static final int TIMEOUT_MS = 60_000;

    private Suite() {}

    /** Returns the result, or throws an IllegalStateException with the worker's error. */
    static JsonNode call(String name, Object... arguments) {
        List<Object> call = new ArrayList<>(List.of(arguments));
        call.add(0, name);
        try (Socket socket = new Socket("127.0.0.1", PORT)) {
            socket.setSoTimeout(TIMEOUT_MS);
            String line = JSON.writeValueAsString(call) + "\n";
            socket.getOutputStream().write(line.getBytes(StandardCharsets.UTF_8));
            JsonNode response = JSON.readTree(socket.getInputStream().readAllBytes());
            if (!response.has("result")) {
                throw new IllegalStateException(name + " has failed: " + response.path("error").asText());
            }
            return response.get("result");
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
