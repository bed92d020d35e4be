package compose

import (
	"strings"
	"testing"
)

func TestLines(t *testing.T) {
	web, db := &Service{Name: "web"}, &Service{Name: "no"}
	got := strings.Join(Lines([]Fix{
		{[]string{"configs", "site.conf"}, map[string]string{"file": "./a: b"}},
		web.Fix("x-heddle.hosts", Replace{[]string{"n1", "deploy@n2:22"}}),
		web.Fix("deploy.labels", Remove{}),
		web.Fix("deploy.update_config.order", "stop-first"),
		web.Fix("deploy.update_config.order", "start-first"),
		web.Fix("labels", []string{"a=" + Literal("$x\ny"), strings.Repeat("b", 100)}),
		web.Fix("labels", []string{strings.Repeat("b", 100), "c"}),
		db.Fix("restart", "no"),
		db.Fix("volumes", []string{"/data:/data"}),
		db.Fix("volumes", Replace{[]string{"./data:/data"}}),
	}), "\n")

	want := `
---
services:
  "no":
    restart: "no"
    volumes: !override ['./data:/data', '/data:/data']
  web:
    x-heddle: {hosts: !override [n1, 'deploy@n2:22']}
    deploy: {labels: !reset null, update_config: {order: stop-first}}
    labels:
      - "a=$$x\ny"
      - ` + strings.Repeat("b", 100) + `
      - c
configs:
  site.conf:
    file: './a: b'`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
