// Runs Debezium's embedded engine with the properties in the file of the first argument, and appends the key of each change to
// the file of the second. Like a supervisor, it starts the engine again when that has ended.

import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;

void main(String[] arguments) throws Exception {
    var properties = new Properties();
    try (var file = new FileReader(arguments[0])) {
        properties.load(file);
    }
    var keys = new PrintStream(new FileOutputStream(arguments[1], true), true);
    while (true) {
        DebeziumEngine.create(Json.class).using(properties).notifying(change -> keys.println(change.key())).build().run();
        Thread.sleep(1000);
    }
}
