import com.google.re2j.Pattern;
import com.google.re2j.PatternSyntaxException;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Base64;

/** Reads texts, then expressions, as Base64 lines. Prints 1 or 0 for each text and expression, or "rejected". */
public class Match {
  public static void main(String[] arguments) throws Exception {
    var in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.US_ASCII));
    var out = new PrintStream(System.out, false, StandardCharsets.UTF_8);
    var texts = new String[Integer.parseInt(in.readLine())];
    for (int i = 0; i < texts.length; i++) texts[i] = decode(in.readLine());
    for (String line; (line = in.readLine()) != null; ) {
      try {
        Pattern pattern = Pattern.compile(decode(line));
        var results = new StringBuilder();
        for (String text : texts) results.append(pattern.matcher(text).matches() ? '1' : '0');
        out.println(results);
      } catch (PatternSyntaxException rejected) {
        out.println("rejected");
      }
    }
    out.flush();
  }

  private static String decode(String line) {
    return new String(Base64.getDecoder().decode(line), StandardCharsets.UTF_8);
  }
}
