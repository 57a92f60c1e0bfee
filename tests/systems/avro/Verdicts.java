import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Reads lines of "reader TAB writer", and prints the verdict and the reader's canonical text for each. */
public class Verdicts {
    public static void main(String[] arguments) throws Exception {
        new BufferedReader(new InputStreamReader(System.in)).lines().map(Verdicts::judge).forEach(System.out::println);
    }

    static String judge(String line) {
        String[] texts = line.split("\t");
        Schema reader, writer;
        try {
            reader = new Schema.Parser().parse(texts[0]);
            writer = new Schema.Parser().parse(texts[1]);
        } catch (RuntimeException invalid) {
            return "INVALID\t";
        }
        try {
            return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType() + "\t" + reader;
        } catch (RuntimeException ambiguous) {
            return "INCOMPATIBLE\t" + reader;
        }
    }
}
