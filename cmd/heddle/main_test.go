package main

import (
	"context"
	"os"
	"reflect"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// runMainEnv is the environment variable that makes the test binary run main, for tests that need a
// process.
const runMainEnv = "HEDDLE_TEST_RUN_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(runMainEnv) != "" {
		main()
	}
	goleak.VerifyTestMain(m)
}

func TestInterrupted(t *testing.T) {
	d := startFake(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	code, stdout, stderr := d.exec(ctx, "", nil, "network", "rm", "blue", "red")
	if code != exitFailed || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, "interrupted") {
		t.Fatalf("exit %d, stdout %q, stderr %q", code, stdout, stderr)
	}
}

func TestVersion(t *testing.T) {
	d := startFake(t)
	_, stdout, _ := d.exec(t.Context(), "", nil, "version")
	if !strings.HasPrefix(stdout, "heddle ") || !strings.Contains(stdout, ", go1.") {
		t.Errorf("version prints %q", stdout)
	}
	_, stdout, _ = d.exec(t.Context(), "", nil, "version", "--format", "{{.GoVersion}} {{.OS}}/{{.Arch}}")
	if !strings.HasPrefix(stdout, "go1.") || !strings.Contains(stdout, "/") {
		t.Errorf("version by template prints %q", stdout)
	}
	_, stdout, _ = d.exec(t.Context(), "", nil, "version", "--format", "json")
	for _, field := range []string{`"Version": "`, `"Commit": "`, `"GoVersion": "go1.`, `"OS": "`, `"Arch": "`} {
		if !strings.Contains(stdout, field) {
			t.Errorf("version as JSON lacks %s:\n%s", field, stdout)
		}
	}
	if len(d.takeRequests()) != 0 {
		t.Error("version contacted the daemon")
	}
}

func TestHelpOnStdout(t *testing.T) {
	d := startFake(t)
	for _, line := range []string{"", "--help", "help network", "network", "network create --help", "run -h"} {
		code, stdout, stderr := d.exec(t.Context(), "", nil, strings.Fields(line)...)
		if code != 0 || !strings.Contains(stdout, "Usage:") || stderr != "" {
			t.Errorf("heddle %s: exit %d, stdout %q, stderr %q", line, code, stdout, stderr)
		}
	}
}

func TestRootHelpGroupsEveryCommand(t *testing.T) {
	_, stdout, _ := startFake(t).exec(t.Context(), "", nil, "--help")
	if !strings.Contains(stdout, "Cluster Commands:") || strings.Contains(stdout, "Additional Commands:") {
		t.Errorf("some commands are not in a group:\n%s", stdout)
	}
}

// Flags override the file, and the file overrides the defaults.
func TestDaemonConfig(t *testing.T) {
	file := config.Config{DataDir: "/srv/heddle", Socket: "/run/heddle/other.sock", SocketGroup: "heddle", LogLevel: "warn", ControlPort: 6377, GossipPort: 6378, WireGuardPort: 5379, DevicePort: 5382, DockerPlugin: docker.DefaultSocket, DockerSocket: "/run/other.sock"}
	flags := daemonFlags{"testdata/good.toml", config.Config{DataDir: "/data", Socket: "/s", LogLevel: "debug", ControlPort: 1, GossipPort: 2, WireGuardPort: 3}}
	cases := []struct {
		name  string
		file  string
		given string
		want  config.Config
	}{
		{"defaults", "testdata/nosuch.toml", "", config.Default()},
		{"file", "testdata/good.toml", "", file},
		{
			"all flags", "testdata/good.toml", "config socket data-dir log-level control-port gossip-port wireguard-port",
			config.Config{DataDir: "/data", Socket: "/s", SocketGroup: "heddle", LogLevel: "debug", ControlPort: 1, GossipPort: 2, WireGuardPort: 3, DevicePort: 5382, DockerPlugin: docker.DefaultSocket, DockerSocket: "/run/other.sock"},
		},
		{
			"one flag", "testdata/good.toml", "data-dir",
			config.Config{DataDir: "/data", Socket: file.Socket, SocketGroup: "heddle", LogLevel: "warn", ControlPort: 6377, GossipPort: 6378, WireGuardPort: 5379, DevicePort: 5382, DockerPlugin: docker.DefaultSocket, DockerSocket: "/run/other.sock"},
		},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			flags.file = tc.file
			got, err := flags.config(func(flag string) bool { return strings.Contains(" "+tc.given+" ", " "+flag+" ") })
			if err != nil || !reflect.DeepEqual(got, tc.want) {
				t.Errorf("got %+v, %v\nwant %+v", got, err, tc.want)
			}
		})
	}
}
