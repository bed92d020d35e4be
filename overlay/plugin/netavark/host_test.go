package netavark

import (
	"slices"
	"testing"
	"testing/fstest"

	"github.com/heddle-net/heddle/overlay/plugin"
)

func TestPodmanHasFlag(t *testing.T) {
	for caller, parent := range map[string]string{"podman": "20", "netavark": "30"} {
		p := plugin.Process{Root: fstest.MapFS{
			"proc/self/status": {Data: []byte("Name:\theddle\nPPid:\t" + parent + "\n")},
			"proc/30/status":   {Data: []byte("Name:\tnetavark\nPPid:\t20\n")},
			"proc/20/status":   {Data: []byte("Name:\tpodman\nPPid:\t10\n")},
			"proc/20/cmdline":  {Data: []byte("podman\x00--disable-dns\x00")},
			"proc/10/cmdline":  {Data: []byte("script\x00--dns\x00")},
		}}
		if !podmanHasFlag(p, "--disable-dns") || podmanHasFlag(p, "--dns") {
			t.Errorf("called by %s: did not read Podman's command line", caller)
		}
	}
}

func TestConfigFilesOfEachVersion(t *testing.T) {
	const (
		first   = "/root/.config/containers/containers.conf.d/1.conf"
		vendor  = "/usr/share/containers/containers.conf.d/2.conf"
		hidden  = "/etc/containers/containers.conf.d/3.conf"
		rootful = "/etc/containers/containers.rootful.conf.d/3.conf"
	)
	root := fstest.MapFS{}
	for _, name := range []string{vendorConfig, adminConfig, first, vendor, hidden, rootful, rootful + ".bak"} {
		root[name[1:]] = &fstest.MapFile{Data: []byte("key")}
	}
	p := plugin.Process{Env: func(string) string { return "" }, Root: root}

	for is6, want := range map[bool][]string{
		false: {vendorConfig, adminConfig, hidden, first},
		true:  {adminConfig, first, vendor, rootful},
	} {
		if got := configFiles(p, "key", func() bool { return is6 }); !slices.Equal(got, want) {
			t.Errorf("Podman 6 is %t: got %q, want %q", is6, got, want)
		}
	}
}
