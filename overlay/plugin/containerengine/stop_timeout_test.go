package containerengine

import (
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

func TestStopTimeout(t *testing.T) {
	seconds := func(n int) *int { return &n }
	const file = `{"debug": true, "default-stop-timeout": 42}`
	for name, c := range map[string]struct {
		own         *int
		flags, file string
		want        time.Duration
	}{
		"unset":          {want: 10},
		"own":            {own: seconds(3), file: file, want: 3},
		"zero":           {own: seconds(0), file: file, want: 0},
		"negative":       {own: seconds(-1), want: noStopLimit},
		"file":           {file: file, want: 42},
		"other settings": {file: `{"debug": true}`, want: 10},
		"broken file":    {file: "{", want: 10},
		"flag":           {flags: "--default-stop-timeout 50", want: 50},
		"another file":   {flags: "--config-file=/opt/docker.json", file: file, want: 70},
	} {
		root := fstest.MapFS{
			"run/docker.pid":         {Data: []byte("7\n")},
			"proc/7/cmdline":         {Data: []byte(strings.ReplaceAll("dockerd "+c.flags+" ", " ", "\x00"))},
			"etc/docker/daemon.json": {Data: []byte(c.file)},
			"opt/docker.json":        {Data: []byte(`{"default-stop-timeout": 70}`)},
		}
		if got := stopTimeout(c.own, root, "/run/docker.sock"); got != c.want*time.Second {
			t.Errorf("%s: got %v, want %v", name, got, c.want*time.Second)
		}
	}
}
