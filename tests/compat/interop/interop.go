// SERVERS WRITE READ: writes the records of test_client_interop.py to one topic, and prints those of another.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func text(bytes []byte) string {
	if bytes == nil {
		return "null"
	}
	return string(bytes)
}

func main() {
	ctx, seeds := context.Background(), kgo.SeedBrokers(os.Args[1])
	for name, codec := range map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	} {
		client, err := kgo.NewClient(seeds, kgo.ProducerBatchCompression(codec), kgo.TransactionalID(os.Args[2]+name))
		must(err)
		for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
			must(client.BeginTransaction())
			var records []*kgo.Record
			for i := range 20 {
				var value []byte
				if end == kgo.TryAbort {
					value = []byte("aborted")
				} else if i > 0 {
					value = []byte(strings.Repeat("v", 20*i))
				}
				records = append(records, &kgo.Record{
					Topic: os.Args[2], Key: []byte(name + strings.Repeat("é", i)), Value: value,
					Timestamp: time.UnixMilli(1700000000000 + int64(i)),
					Headers:   []kgo.RecordHeader{{Key: "h", Value: []byte(name)}, {Key: "h"}},
				})
			}
			must(client.ProduceSync(ctx, records...).FirstErr())
			must(client.EndTransaction(ctx, end))
		}
		client.Close()
	}
	client, err := kgo.NewClient(seeds, kgo.ConsumeTopics(os.Args[3]), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	must(err)
	for seen := 0; seen < 100; {
		fetches := client.PollFetches(ctx)
		must(fetches.Err())
		for _, record := range fetches.Records() {
			fmt.Printf("%x\t%d %d %s", record.Key, record.Partition, record.Timestamp.UnixMilli(), text(record.Value))
			for _, header := range record.Headers {
				fmt.Printf(" %s=%s", header.Key, text(header.Value))
			}
			fmt.Println()
			seen++
		}
	}
}
