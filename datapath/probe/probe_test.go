package probe

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newNamespace creates a namespace with loopback and an address of each family.
func newNamespace(t *testing.T) datapath.NS {
	t.Helper()
	testenv.NeedRoot(t)
	d := netns.Dir(t.TempDir())
	t.Cleanup(func() {
		_ = d.Remove("web")
		_ = unix.Unmount(string(d), unix.MNT_DETACH)
	})
	if err := d.Make("web", func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	ns := datapath.NS{Path: d.Path("web")}
	ip := func(args ...string) {
		if out, err := exec.Command("nsenter", append([]string{"--net=" + ns.Path, "ip"}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %v: %v: %s", args, err, out)
		}
	}
	ip("link", "set", "lo", "up")
	ip("addr", "add", "10.0.0.2/32", "dev", "lo")
	ip("addr", "add", "fd00::2/128", "dev", "lo", "nodad")
	return ns
}

// listen starts an HTTP server in the namespace.
func listen(t *testing.T, ns datapath.NS, at string, serve http.HandlerFunc) netip.AddrPort {
	t.Helper()
	var l net.Listener
	err := inNamespace(ns, func() (err error) { l, err = net.Listen("tcp", at); return err })
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(serve)
	s.Listener.Close()
	s.Listener = l
	s.Start()
	t.Cleanup(func() { s.CloseClientConnections(); s.Close() })
	return netip.MustParseAddrPort(l.Addr().String())
}

// setPorts sets the ephemeral port range of a namespace.
func setPorts(t *testing.T, ns datapath.NS, ports string) {
	t.Helper()
	if err := inNamespace(ns, func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", []byte(ports), 0) }); err != nil {
		t.Fatal(err)
	}
}

// A connection whose SYN is unanswered does not count as established.
func TestConnectWaits(t *testing.T) {
	ns := newNamespace(t)
	if out, err := exec.Command("nsenter", "--net="+ns.Path, "nft", "add table inet t; add chain inet t in { type filter hook input priority 0; }; add rule inet t in tcp flags & (syn | ack) == syn drop").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	to := listen(t, ns, "10.0.0.2:80", func(http.ResponseWriter, *http.Request) {})
	begin := time.Now()
	checkErr(t, "no answer to a SYN", TCP(timeoutContext(t, 200*time.Millisecond), ns, to), "timed out connecting to")
	if took := time.Since(begin); took < 190*time.Millisecond {
		t.Errorf("took too long: %s", took)
	}
}

func TestNoSourcePortIsAShortage(t *testing.T) {
	ns, ctx := newNamespace(t), timeoutContext(t, testenv.Timeout)
	to := listen(t, ns, "10.0.0.2:40000", func(http.ResponseWriter, *http.Request) {})
	setPorts(t, ns, "40000 40000")
	for _, err := range []error{TCP(ctx, ns, to), HTTP(ctx, ns, to, "/")} {
		if !shortage.PreventedCheck(err) {
			t.Errorf("got %v, want a shortage", err)
		}
	}
}

func timeoutContext(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// checkErr fails the test unless err contains wantErr, or is nil if wantErr is "".
func checkErr(t *testing.T, what string, err error, wantErr string) {
	t.Helper()
	if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
		t.Errorf("%s: %v, want %q", what, err, wantErr)
	}
}

func TestProbesInNamespace(t *testing.T) {
	ns, other := newNamespace(t), newNamespace(t)
	for _, at := range []string{"10.0.0.2:80", "[fd00::2]:80"} {
		to := listen(t, ns, at, func(w http.ResponseWriter, r *http.Request) {
			status, _ := strconv.Atoi(r.URL.Query().Get("status"))
			w.Header().Set("Location", "http://192.0.2.1/") // must not be followed
			w.WriteHeader(status)
		})
		checkErr(t, "TCP "+at, TCP(timeoutContext(t, testenv.Timeout), ns, to), "")
		checkErr(t, "TCP elsewhere", TCP(timeoutContext(t, 5*time.Second), other, to), "connection refused")
		for status, wantErr := range map[int]string{200: "", 204: "", 301: "", 399: "", 400: "400 Bad Request", 503: "503 Service Unavailable"} {
			err := HTTP(timeoutContext(t, testenv.Timeout), ns, to, fmt.Sprintf("/up?status=%d", status))
			checkErr(t, fmt.Sprint(at, " ", status), err, wantErr)
		}
	}
	closedPort := netip.MustParseAddrPort("10.0.0.2:81")
	checkErr(t, "TCP to nobody", TCP(timeoutContext(t, testenv.Timeout), ns, closedPort), "connection refused")
	checkErr(t, "HTTP to nobody", HTTP(timeoutContext(t, testenv.Timeout), ns, closedPort, "/"), "connection refused")
	// A connection to an unused ephemeral port eventually connects to itself.
	setPorts(t, ns, "40000 40001")
	for range 20 {
		checkErr(t, "TCP to itself", TCP(timeoutContext(t, testenv.Timeout), ns, netip.MustParseAddrPort("10.0.0.2:40000")), "connection refused")
		checkErr(t, "TCP to itself", TCP(timeoutContext(t, testenv.Timeout), ns, netip.MustParseAddrPort("[fd00::2]:40001")), "connection refused")
	}
	ns.Inode = 1
	checkErr(t, "another namespace", TCP(timeoutContext(t, testenv.Timeout), ns, closedPort), "has been replaced")
	checkErr(t, "no namespace", TCP(timeoutContext(t, testenv.Timeout), datapath.NS{Path: "/nowhere"}, closedPort), "does not exist")
}

// A probe finishes in time, whether the server never responds or never stops.
func TestProbesTimeOut(t *testing.T) {
	ns := newNamespace(t)
	endless := listen(t, ns, "10.0.0.2:80", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/silent" {
			<-r.Context().Done()
			return
		}
		for r.Context().Err() == nil {
			if _, err := w.Write(make([]byte, 4096)); err != nil {
				return
			}
		}
	})
	checkErr(t, "an answer without end", HTTP(timeoutContext(t, 5*time.Second), ns, endless, "/endless"), "")
	checkErr(t, "no answer", HTTP(timeoutContext(t, 50*time.Millisecond), ns, endless, "/silent"), "timed out")
	huge := listen(t, ns, "10.0.0.2:81", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X", strings.Repeat("x", 2*maxHeader))
	})
	checkErr(t, "a huge header", HTTP(timeoutContext(t, 5*time.Second), ns, huge, "/"), "exceeded")
}

func TestCommand(t *testing.T) {
	ns := newNamespace(t)
	for _, c := range []struct{ line, wantErr string }{
		{"true", ""},
		{"ip -4 addr show dev lo | grep -q 10.0.0.2", ""}, // in the namespace
		{"exit 3", "exit status 3"},
		{"echo out; echo err >&2; exit 1", "exit status 1: out\nerr\n"},
		{"seq 100000; exit 1", "99999\n100000\n"},
		{"nosuchcommand", "not found"},
		{"test $(pwd) = / && test -z \"$HEDDLE_SECRET\" && ! read line", ""},
		{"(while echo; do sleep 0.1; done) & true", ""}, // background children do not affect the result
		{"kill -9 $$", "signal: killed"},
	} {
		t.Setenv("HEDDLE_SECRET", "x")
		begin := time.Now()
		err := Command(timeoutContext(t, testenv.Timeout), ns, c.line)
		checkErr(t, c.line, err, c.wantErr)
		if took := time.Since(begin); took > time.Minute || err != nil && len(err.Error()) > tailSize+100 {
			t.Errorf("%s: took %s, error %q", c.line, took, err)
		}
	}
}

// On timeout, the command is killed with all of its children.
func TestTimeoutKillsProcessGroup(t *testing.T) {
	ns := newNamespace(t)
	file := filepath.Join(t.TempDir(), "pids")
	ctx, expire := context.WithCancel(timeoutContext(t, testenv.Timeout))
	go func() { // the time is up once both children have started
		defer expire()
		for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
			if b, _ := os.ReadFile(file); strings.Count(string(b), "\n") == 2 {
				return
			}
		}
	}()
	err := Command(ctx, ns, fmt.Sprintf("echo begun; sleep 100 & echo $! >>%[1]s; sh -c 'sleep 100 & echo $! >>%[1]s; wait'", file))
	checkErr(t, "a command with children", err, "timed out: begun")
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	pids := strings.Fields(string(b))
	if len(pids) != 2 {
		t.Fatalf("%d processes started, want 2", len(pids))
	}
	for _, p := range pids {
		pid, _ := strconv.Atoi(p)
		for end := time.Now().Add(5 * time.Second); alive(pid); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("process %d is still running", pid)
			}
		}
	}
}

// alive reports whether a process exists and is not a zombie.
func alive(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(b), ") Z ")
}
