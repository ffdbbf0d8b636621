// Runs each line of its input in Spark, and answers with one line: the values of the first row, or "failed: " and the reason.
// Spark takes its settings from Java's system properties.

import java.util.Scanner;
import org.apache.spark.sql.SparkSession;

public class Queries {
  public static void main(String[] arguments) {
    var spark = SparkSession.builder().getOrCreate();
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      try {
        var rows = spark.sql(input.nextLine()).collectAsList();
        System.out.println(rows.isEmpty() ? "" : rows.get(0).mkString(" "));
      } catch (Exception error) {
        error.printStackTrace();
        System.out.println("failed: " + error.toString().replace('\n', ' '));
      }
    }
    spark.stop();
  }
}
