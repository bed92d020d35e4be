package compose

import (
	"strings"
	"testing"
)

func TestMountFixes(t *testing.T) {
	p, err := Parse([]byte(`{"configs": {"taken": {"content": "a"}}, "services": {"web": {"volumes": [
		{"type": "bind", "source": "/p/a", "target": "/a", "bind": {"create_host_path": true}},
		{"type": "bind", "source": "/p/$$b", "target": "/b", "read_only": true, "bind": {}},
		{"type": "bind", "source": "/p/c", "target": "/c", "bind": {"selinux": "z"}},
		{"type": "volume", "source": "db", "target": "/d", "volume": {}},
		{"type": "volume", "target": "/e"}]}}}`))
	if err != nil {
		t.Fatal(err)
	}
	const rest = `volumes: !override - ./$$b:/b:ro - {bind: {selinux: z}, source: ./c, target: /c, type: bind} - db:/d - {target: /e, type: volume}`
	for want, sub := range map[string]Substitute{
		"configs: [{source: Caddyfile, target: /a}] " + rest + " configs: Caddyfile: file: ./Caddyfile": {Name: "Caddyfile"},
		"volumes: [{source: d, target: /a, type: volume}]":                                              {Name: "d", IsDir: true},
		"file: ./taken": {Name: "taken"},
		"file: ./a $$b": {Name: "a $b"},
		"volumes: ['var--data:/a'] volumes: var--data: {}": {Name: "var/data", IsDir: true},
		"configs: [{source: conf--x, target: /a/x}, {source: conf--y--z, target: /a/y/z}] tmpfs: ['/a:ro'] " + rest: {
			Name: "conf", IsDir: true, Files: []string{"x", "y/z"},
		},
	} {
		fixes := p.Services["web"].MountFixes(map[string]Substitute{"/a": sub}, func(b Bind) string { return "." + b.Source[2:] })
		got := strings.Join(strings.Fields(strings.Join(Lines(fixes), " ")), " ")
		if !strings.Contains(got, want) || strings.Contains(got, "source: taken") {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestModeOfFile(t *testing.T) {
	for _, mode := range []string{`288`, `"0440"`} { // of Compose 2.29 and 2.40
		p, err := Parse([]byte(`{"services": {"web": {"secrets": [{"source": "key", "mode": ` + mode + `}]}}}`))
		if err != nil || *p.Services["web"].Files()[0].Mode != 0o440 {
			t.Errorf("failed to read %s: %v", mode, err)
		}
	}
}
