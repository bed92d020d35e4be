//go:build linux

package vm_test

import (
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/vm"
)

var updateGuide = flag.Bool("update-guide", false, "update the guide's pages with the output of their commands")

// TestGuide replays the sections of docs/guide that need VLANs or ipvlan on Debian's kernel.
func TestGuide(t *testing.T) {
	pages, err := filepath.Glob("../../docs/guide/*.md")
	if err != nil {
		t.Fatal(err)
	}
	tried := 0
	for _, file := range pages {
		page, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		inNamespaces, inVMs := guide.Split(string(page))
		if inVMs == "" {
			continue
		}
		tried++
		env := standaloneHosts(t)
		hosts := map[string]*vm.Host{}
		for _, h := range env.Hosts() {
			hosts[h.Name()] = h
		}
		got := inNamespaces + guide.Replay(inVMs, func(host, line string) string {
			if hosts[host] == nil {
				t.Fatalf("%s: there is no host %s", file, host)
			}
			out, _ := hosts[host].Output(t.Context(), "sh", "-c", "exec 2>&1\n"+line) // a failure shows in the output
			return out
		})
		switch {
		case got == string(page):
		case *updateGuide:
			if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
				t.Fatal(err)
			}
		default:
			t.Errorf("the output of the commands in %s has changed (to update the page, run go test ./e2e/vm -run TestGuide -update-guide):\n%s", file, guide.Diff(string(page), got))
		}
	}
	if tried == 0 {
		t.Error("no page needs virtual machines, so nothing was tested")
	}
}
