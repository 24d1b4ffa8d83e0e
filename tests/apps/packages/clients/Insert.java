import java.sql.DriverManager;
import java.sql.SQLException;

/** Writes in a transaction and prints a query's result. Arguments: database, write, query. */
final class Insert {
  public static void main(String[] arguments) throws SQLException {
    try (var connection = DriverManager.getConnection("jdbc:sqlite:" + arguments[0]);
        var statement = connection.createStatement()) {
      connection.setAutoCommit(false);
      statement.executeUpdate(arguments[1]);
      connection.commit();
      var rows = statement.executeQuery(arguments[2]);
      System.out.println(rows.next() ? rows.getString(1) : "no row");
    }
  }
}
