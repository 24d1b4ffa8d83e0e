import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Arrays;

/** Loads the library, and then runs {@link Insert}. Arguments: URL, SQL, those of the client. */
final class LoadLibrary {
  public static void main(String[] arguments) throws SQLException {
    try (var connection = DriverManager.getConnection(arguments[0]);
        var statement = connection.prepareStatement(arguments[1])) {
      statement.setString(1, System.getenv("SQLREP_LIBRARY"));
      statement.execute();
    }
    Insert.main(Arrays.copyOfRange(arguments, 2, arguments.length));
  }
}
