package shell

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"
)

func TestNamesStayText(t *testing.T) {
	names := []string{
		"", "a b", "a;echo", "$(echo x)", "`echo x`", "a'b", `a"b`, `a\`, "*", "[a]", "{a,b}", "~", "#a", "a&b", "a|b", "a>b",
		"$HOME", "!!", "a\nb\n", "a\tb", "\x1b[2J", "%s", "\xff", "'`'",
	}
	for _, name := range names {
		spans := strings.Split(Sprintf("%d: run `printf '<%%s>' %s k=%[2]s`, and wait", 1, name), "`")
		if len(spans) != 3 {
			t.Errorf("%q ends its command early: %q", name, spans)
			continue
		}

		for _, command := range []string{spans[1], Command("printf '<%%s>' %s k=%[1]s", name)} {
			for _, program := range []string{"sh", "bash"} {
				cmd := exec.Command(program, "-c", command)
				cmd.Dir = t.TempDir()
				if out, err := cmd.CombinedOutput(); err != nil || string(out) != "<"+name+"><k="+name+">" {
					t.Errorf("%s -c %q printed %q (%v), want the name %q", program, command, out, err, name)
				}
			}
		}
	}
}

func TestOnlyWordsOfCommandsAreQuoted(t *testing.T) {
	for _, c := range []struct{ got, want string }{
		{Sprintf("run `ps %s/%s %d`", "my_net", "web-1.é", 80), "run `ps my_net/web-1.é 80`"},
		{Command("ip route del %s dev %s", netip.MustParsePrefix("fd00::/64"), "eth0@1"), "ip route del fd00::/64 dev eth0@1"},
		{Sprintf("%s: `rm %[1]s` on %[1]s, or `ls %[1]s`", "a b"), "a b: `rm 'a b'` on a b, or `ls 'a b'`"},
		{Sprintf("run `%s`", "nft flush ruleset"), "run `nft flush ruleset`"},
		{Sprintf("add `from = %s`", Raw(`["a"]`)), "add `from = [\"a\"]`"},
		{Sprintf("%s, then `rm %.3s`", "one ` alone", "a b c"), "one ` alone, then `rm 'a b'`"},
	} {
		if c.got != c.want {
			t.Errorf("got %q, want %q", c.got, c.want)
		}
	}
}
