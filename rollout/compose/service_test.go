package compose

import (
	"strings"
	"testing"
)

func TestWhatCannotRunTwice(t *testing.T) {
	for _, tt := range []struct{ keys, imageVolumes, exclusive, writable string }{
		{keys: `"ports": [{"target": 80}, {"published": "8000-8010"}], "networks": {"default": null}`},
		{keys: `"ports": [{"published": "80"}]`, exclusive: "host port 80"},
		{keys: `"container_name": "www"`, exclusive: "container_name www"},
		{keys: `"networks": {"a": {"ipv6_address": "fd00::2"}}`, exclusive: "fd00::2"},
		{keys: `"networks": {"a": {"mac_address": "02:00:00:00:00:01"}}`, exclusive: "mac_address"},
		{keys: `"network_mode": "host"`, exclusive: "network_mode host"},
		{keys: `"network_mode": "service:vpn"`, exclusive: "service:vpn"},
		{keys: `}, "agent": {"pid": "service:web"`, exclusive: "shares with agent"},
		{keys: `"volumes": [{"type": "volume", "source": "data"}]`, writable: "volume data"},
		{keys: `"volumes": [{"type": "volume", "target": "/data"}]`, writable: "anonymous volume at /data"},
		{keys: `"volumes": [{"type": "bind", "source": "/srv"}]`, writable: "bind mount /srv"},
		{keys: `"volumes": [{"type": "bind", "source": "/run/docker.sock"}, {"type": "tmpfs"}]`},
		{keys: `"volumes_from": ["db"]`, writable: "volumes from db"},
		{imageVolumes: "/data", writable: "image's volume at /data"},
		{keys: `"tmpfs": ["/a:size=1m"], "volumes": [{"type": "bind", "target": "/b", "read_only": true}]`, imageVolumes: "/a /b/"},
	} {
		p, err := Parse([]byte(`{"services": {"web": {` + tt.keys + `}}}`))
		if err != nil {
			t.Fatal(err)
		}
		matches := func(got []string, want string) bool {
			return (len(got) == 0) == (want == "") && strings.Contains(strings.Join(got, ""), want)
		}
		got := p.Services["web"].Wanted(strings.Fields(tt.imageVolumes))
		if !matches(got.Exclusive, tt.exclusive) || !matches(got.Writable, tt.writable) {
			t.Errorf("%+v: got %q and %q", tt, got.Exclusive, got.Writable)
		}
	}
}

func TestVariableEquals(t *testing.T) {
	p := Project{environment: "OLD_KEY=x\nKEY=one\ntwo\nLAST=z\n"}
	for value, want := range map[string]bool{"one\ntwo": true, "one": false, "x": false, "": false} {
		if got := p.variableEquals("KEY", value); got != want {
			t.Errorf("KEY equals %q: got %t, want %t", value, got, want)
		}
	}
}

func TestWhatMayExit(t *testing.T) {
	for keys, want := range map[string]bool{
		``: true, `"restart": "no", "ports": [{}]`: true, `"restart": "on-failure:3"`: true,
		`"restart": "always"`: false, `"ports": [{}]`: false, `"healthcheck": {"test": ["CMD", "true"]}`: false,
		`"labels": {"heddle.service": "web"}`: false, `"deploy": {"restart_policy": {"condition": "any"}}`: false,
	} {
		p, err := Parse([]byte(`{"services": {"web": {` + keys + `}}}`))
		if err != nil {
			t.Fatal(err)
		}
		if got := p.Services["web"].Wanted(nil).MayExit; got != want {
			t.Errorf("with %s: got %t, want %t", keys, got, want)
		}
	}
}
