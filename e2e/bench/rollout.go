//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"
)

const (
	rolloutRounds = 3
	rolloutFile   = `
name: stream
services:
  web:
    image: nginx:alpine
    environment: [VERSION]
    configs: [{source: site, target: /etc/nginx/conf.d/default.conf}]
    labels: {heddle.service: stream}
    stop_grace_period: 1s
    deploy: {update_config: {order: stop-first}}
configs:
  site: {content: "server { root /usr/share/nginx/html; location /large { limit_rate 8k; } location = / { return 200; } }"}
networks:
  default: {external: true, name: stream}
`
)

// rolloutDowntime measures for how long a service's only backend is down while it is replaced in place,
// with stop-first and with Compose in turns. A download lasts throughout, and the stop grace period is 1 s. Downtime
// is the longest gap between the responses to another host, which sends a request every 20 ms.
func (b *bench) rolloutDowntime(ctx context.Context) error {
	return b.withDocker(ctx, b.replaceInPlace)
}

func (b *bench) replaceInPlace(ctx context.Context, e engine) error {
	h := b.c.Workers()[0]
	version := 0
	deploy := func(command string) error {
		version++
		return h.Run(ctx, "sh", "-c", fmt.Sprintf("VERSION=%d COMPOSE_FILE=/run/stream.yaml %s", version, command))
	}
	if err := errors.Join(
		e.ImportNginx(ctx),
		os.WriteFile(h.Path("/run/stream.yaml"), []byte(rolloutFile), 0o644),
		b.c.Host(1).Run(ctx, "sh", "-c", "heddle network create stream && heddle service create stream --network stream --port 80 -p 8080:80"),
		deploy("heddle rollout"),
	); err != nil {
		return err
	}

	site := streamingSite{shopService{ns: b.c.Host(1).Path("/proc/1/ns/net")}, fmt.Sprintf("http://%s:8080/", h.Addr())}
	commands := []string{"heddle rollout", "docker compose up -d"}
	samples := make([][]float64, len(commands))
	for range rolloutRounds {
		for i, command := range commands {
			downtime, err := site.downtimeOf(ctx, func() error { return deploy(command) })
			if err != nil {
				return err
			}
			samples[i] = append(samples[i], ms(downtime))
		}
	}

	for i, command := range commands {
		b.add(result{Name: "downtime of a service's only backend during a download, `" + command + "`", Unit: "ms"}, samples[i])
	}
	rows := b.results[len(b.results)-2:]
	b.add(result{
		Name: "downtime that `stop-first` adds to Compose's", Unit: "ms",
		Note: "computed from the medians above", Targets: []target{atMost(median, 3000)},
	}, []float64{rows[0].Median - rows[1].Median})
	return nil
}

// streamingSite is the service of rolloutFile, as another host sees it.
type streamingSite struct {
	shopService
	url string
}

// downtimeOf returns the longest time without a response during a deployment, which a download outlasts.
func (s streamingSite) downtimeOf(ctx context.Context, deploy func() error) (longest time.Duration, err error) {
	downloader, prober := s.httpClient(false), s.httpClient(false)
	downloader.Timeout, prober.Timeout = 0, 100*time.Millisecond
	download, err := downloader.Get(s.url + "large")
	if err != nil {
		return 0, err
	}
	defer download.Body.Close()
	go func() { _, _ = io.Copy(io.Discard, download.Body) }()

	deployed := make(chan error, 1)
	go func() { deployed <- deploy() }()
	for last, ticks := time.Now(), time.Tick(20*time.Millisecond); ctx.Err() == nil && time.Since(last) < time.Minute; <-ticks {
		resp, err := prober.Get(s.url)
		if err != nil {
			continue
		}
		resp.Body.Close()
		longest, last = max(longest, time.Since(last)), time.Now()
		if len(deployed) > 0 {
			return longest, <-deployed
		}
	}
	return 0, errors.Join(errors.New("the site did not respond for a minute"), <-deployed)
}
