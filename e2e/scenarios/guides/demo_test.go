//go:build linux

package guides

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/internal/testenv"
)

const demoPassed = "Every result was as expected"

// copyDemo returns a directory with the demo's programs that every user can use.
func copyDemo(t *testing.T) string {
	t.Helper()
	testenv.NeedTools(t, "ip", "../../../bin/heddle-demo")
	dir, err := os.MkdirTemp("", "demo")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := runLocally(`install ../../../bin/heddle ../../../bin/heddle-demo "$1"; chmod 755 "$1"; mkdir -m 1777 "$1/tmp"`, dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

// demoCommand returns a command that must leave no files behind.
func demoCommand(t *testing.T, args ...string) *exec.Cmd {
	dir := copyDemo(t)
	t.Cleanup(func() {
		if left, err := os.ReadDir(dir + "/tmp"); err != nil || len(left) > 0 {
			t.Errorf("the demo left %v (%v)", left, err)
		}
	})
	cmd := exec.CommandContext(t.Context(), dir+"/heddle-demo", args...)
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + dir + "/tmp"}
	return cmd
}

// The demo, which checks its own results, passes for whoever runs the tests.
//
//heddle:tier core
func TestDemo(t *testing.T) {
	harness.Parallel(t)
	output, err := demoCommand(t).CombinedOutput()
	out := string(output)
	if strings.Contains(out, "does not let the demo create its namespaces") {
		testenv.NeedRoot(t)
	}
	const twoScreens = 80
	if err != nil || !strings.Contains(out, demoPassed) || strings.Count(out, "\n") > twoScreens {
		t.Errorf("got %v, want success within %d lines:\n%s", err, twoScreens, out)
	}
	hasBridgeFamily := exec.Command("unshare", "-rn", "nft", "add table bridge t; add chain bridge t c { type filter hook forward priority 0; }").Run() == nil
	if hasBridgeFamily && !strings.Contains(out, "heddle policy apply") {
		t.Errorf("the demo left out the policy:\n%s", out)
	}
}

// In a container with Docker's defaults, the demo prints the flags with which it passes.
//
//heddle:tier release
func TestDemoInDocker(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	const script = `d=%s; cp -L --parents /bin/ip $(ldd /bin/ip | grep -o '/[^ ]*') $d; cd $d; mkdir -p etc run var/lib
		cp /bin/busybox bin; for tool in cat head; do ln -s busybox bin/$tool; done; cp /bin/sh bin; mkdir demo; mv heddle* demo
		ln -s /run var/run; tar -c . | pigz -0 | docker import -c 'CMD ["/demo/heddle-demo"]' - demo`
	env.Sh(h, "set -e; "+fmt.Sprintf(script, copyDemo(t)))

	refusal := hosts.Transcript(h.Name(), "docker run --rm --network none demo")
	remedy := regexp.MustCompile(`(docker run .*) \.\.\.`).FindStringSubmatch(refusal)
	if remedy == nil {
		t.Fatalf("the demo printed no flags:\n%s", refusal)
	}
	env.CheckOutput(h, remedy[1]+" --rm --network none demo", demoPassed)
}

// An ordinary user's browser opens the site and the dashboard, and each suggested command works.
func TestDemoShell(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "chromium")
	asNobody := &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	cmd := demoCommand(t, "-shell")
	keyboard, _ := cmd.StdinPipe() // they fail only after Start
	stdout, _ := cmd.StdoutPipe()
	cmd.Stderr, cmd.SysProcAttr = cmd.Stdout, asNobody
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	screen := bufio.NewReader(stdout)
	intro := readThrough(t, screen, "# n3\n")

	urls := regexp.MustCompile(`http://127\.0\.0\.1:\S+`).FindAllString(intro, -1)
	suggestions := regexp.MustCompile(`(?m)^  heddle [^#\n]*`).FindAllString(intro, -1)
	if len(urls) != 2 || len(suggestions) == 0 || !strings.Contains(intro, "leaves out the fast path") {
		t.Fatalf("want two URLs, suggestions, and what is left out:\n%s", intro)
	}
	browser := startBrowser(t)
	for _, backend := range []string{"web1 on n1", "web2 on n2"} {
		awaitPage(t, browser, urls[0], fmt.Sprintf("document.body.innerText.includes(%q) || location.reload()", backend))
	}
	awaitPage(t, browser, urls[1], `['guest', 'web', 'db', '5432'].every((word) => document.querySelector('.graph').innerText.includes(word))`)

	second := exec.CommandContext(t.Context(), "sh", "-c", regexp.MustCompile(`nsenter .*# n3`).FindString(intro))
	second.Stdin, second.Dir, second.SysProcAttr = strings.NewReader("heddle status --format '{{.Name}}'"), "/", asNobody
	if out, err := second.CombinedOutput(); string(out) != "n3\n" {
		t.Errorf("the shell on another host printed %q (%v), want n3", out, err)
	}

	for _, line := range suggestions {
		fmt.Fprintln(keyboard, line, `</dev/null; echo "exit code $?, done"`)
		if out := readThrough(t, screen, ", done\n"); !strings.Contains(out, "exit code 0,") {
			t.Errorf("%s:\n%s", line, out)
		}
	}
	fmt.Fprintln(keyboard, "exit")
	rest, _ := io.ReadAll(screen)
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v: %s", err, rest)
	}
}

// readThrough returns the text up to a line with a suffix.
func readThrough(t *testing.T, r *bufio.Reader, suffix string) (text string) {
	t.Helper()
	for !strings.HasSuffix(text, suffix) {
		line, err := r.ReadString('\n')
		if text += line; err != nil {
			t.Fatalf("%v before %q:\n%s", err, suffix, text)
		}
	}
	return text
}

func startBrowser(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	// Chromium's sandbox does not run as root.
	ctx, cancel = chromedp.NewExecAllocator(ctx, chromedp.Headless, chromedp.DisableGPU, chromedp.NoSandbox, chromedp.NoFirstRun,
		chromedp.Flag("disable-background-networking", true), chromedp.Flag("disable-component-update", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"), chromedp.WSURLReadTimeout(2*time.Minute))
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)
	return ctx
}

// awaitPage opens a URL, and waits until a JavaScript expression is true.
func awaitPage(t *testing.T, browser context.Context, url, condition string) {
	t.Helper()
	if err := chromedp.Do(browser, chromedp.Navigate(url)); err != nil {
		t.Fatalf("failed to open %s: %v", url, err)
	}
	err := harness.Eventually(browser, time.Minute, func(context.Context) error {
		if isTrue, err := chromedp.Run(browser, chromedp.Evaluate[bool]("Boolean("+condition+")")); !isTrue {
			return fmt.Errorf("%s is not true (%v)", condition, err)
		}
		return nil
	})
	if err != nil {
		t.Errorf("%s: %v", url, err)
	}
}
