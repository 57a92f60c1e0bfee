// The OTLP receiver of the OpenTelemetry Collector: collector ADDRESS FILE [BACKEND]. It appends each request to FILE as
// JSON. With the URL of a backend, it sends logs there instead, with the Collector's exporter and without a queue.
package main

import (
	"context"
	"os"

	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/exporter/exportertest"
	"go.opentelemetry.io/collector/exporter/otlphttpexporter"
	"go.opentelemetry.io/collector/pdata/plog"
	"go.opentelemetry.io/collector/pdata/pmetric"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/receiver/receivertest"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func exporterTo(backend string) consumer.Logs {
	factory, background := otlphttpexporter.NewFactory(), context.Background()
	config := factory.CreateDefaultConfig()
	must(0, confmap.NewFromStringMap(map[string]any{
		"endpoint": backend, "encoding": "json", "compression": "none",
		"sending_queue::enabled": false, "retry_on_failure::enabled": false,
	}).Unmarshal(config))
	exporter := must(factory.CreateLogs(background, exportertest.NewNopSettings(factory.Type()), config))
	return must(exporter, exporter.Start(background, componenttest.NewNopHost()))
}

func main() {
	file := must(os.OpenFile(os.Args[2], os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644))
	write := func(line []byte, err error) error {
		_, err = file.Write(append(must(line, err), '\n'))
		return err
	}
	logs := must(consumer.NewLogs(func(_ context.Context, logs plog.Logs) error {
		return write((&plog.JSONMarshaler{}).MarshalLogs(logs))
	}))
	if len(os.Args) > 3 {
		logs = exporterTo(os.Args[3])
	}
	metrics := must(consumer.NewMetrics(func(_ context.Context, metrics pmetric.Metrics) error {
		return write((&pmetric.JSONMarshaler{}).MarshalMetrics(metrics))
	}))
	factory, background := otlpreceiver.NewFactory(), context.Background()
	config, settings := factory.CreateDefaultConfig(), receivertest.NewNopSettings(factory.Type())
	must(0, confmap.NewFromStringMap(map[string]any{"protocols::http::endpoint": os.Args[1]}).Unmarshal(config))
	must(factory.CreateLogs(background, settings, config, logs))
	must(0, must(factory.CreateMetrics(background, settings, config, metrics)).Start(background, componenttest.NewNopHost()))
	select {}
}
