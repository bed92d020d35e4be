package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestPrivilegesAreObserved(t *testing.T) {
	const confined = "HEDDLE_TEST_CONFINED"
	if os.Getenv(confined) != "" {
		fmt.Println(lackOfNamespaces(), lackOfRoot())
		return
	}
	NeedRoot(t)
	NeedTools(t, "setpriv", "unshare")
	self, err := os.Open("/proc/self/exe") // another user cannot reach its directory
	if err != nil {
		t.Fatal(err)
	}
	defer self.Close()

	for wrapper, want := range map[string]struct{ namespaces, root error }{
		"env":                   {},
		"setpriv --reuid 65534": {errOrdinaryUser, errOrdinaryUser},
		"setpriv --bounding-set -sys_admin,-net_admin":                                {errConfined, errConfined},
		"setpriv --bounding-set -setuid":                                              {nil, errConfined},
		"unshare --map-root-user":                                                     {errUserNamespace, errUserNamespace},
		"unshare --map-root-user --net --mount":                                       {nil, errUserNamespace},
		`unshare --mount sh -c 'mount --bind -o ro /proc/sys /proc/sys && "$0" "$1"'`: {errConfined, errConfined},
	} {
		cmd := exec.Command("sh", "-c", wrapper+" /proc/self/fd/3 -test.run="+t.Name())
		cmd.Env, cmd.ExtraFiles = append(os.Environ(), confined+"=1"), []*os.File{self}
		out, err := cmd.CombinedOutput()
		if line := fmt.Sprintln(want.namespaces, want.root); err != nil || !strings.HasPrefix(string(out), line) {
			t.Errorf("%s: got %q (%v), want %q", wrapper, out, err, line)
		}
	}
}
