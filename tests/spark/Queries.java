// Runs each line of its input in Spark, and answers with one line: the values of the first row, or "failed: " and the reason.
// Spark takes its settings from Java's system properties.

import org.apache.spark.sql.SparkSession;

void main() {
  var spark = SparkSession.builder().getOrCreate();
  for (String line; (line = IO.readln()) != null; ) {
    try {
      var rows = spark.sql(line).collectAsList();
      IO.println(rows.isEmpty() ? "" : rows.get(0).mkString(" "));
    } catch (Exception error) {
      error.printStackTrace();
      IO.println("failed: " + error.toString().replace('\n', ' '));
    }
  }
  spark.stop();
}
