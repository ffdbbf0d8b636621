// The commands of test_pooler_drivers.py, with JDBC.
import module java.sql;

void main() throws Exception {
    Map<String, String> env = System.getenv();
    // With this threshold, statements are prepared under a name from their first use.
    String url = "jdbc:postgresql://%s:%s/%s?sslmode=require&prepareThreshold=1&currentSchema="
        .formatted(env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"));
    Connection connection = null;
    PreparedStatement statement = null;
    for (String line; (line = IO.readln()) != null;) {
        String[] words = line.split(" ", 2);
        var answer = new StringJoiner(",");
        switch (words[0]) {
            case "open" -> connection = DriverManager.getConnection(url + words[1], env.get("PGUSER"), env.get("PGPASSWORD"));
            case "start" -> {
                statement = connection.prepareStatement(words[1]);
                new Thread(new FutureTask<Boolean>(statement::execute)).start();
            }
            case "cancel" -> statement.cancel();
            default -> {
                try (var query = connection.prepareStatement(words[1])) {
                    var rows = query.execute() ? query.getResultSet() : null;
                    int columns = rows != null && rows.next() ? rows.getMetaData().getColumnCount() : 0;
                    for (int column = 1; column <= columns; column++) answer.add(rows.getString(column));
                }
            }
        }
        IO.println(answer);
    }
}
