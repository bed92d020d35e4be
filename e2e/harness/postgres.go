//go:build linux

package harness

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// NeedPostgres returns the directory of PostgreSQL's programs, which the test requires.
func NeedPostgres(t *testing.T) string {
	t.Helper()
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	server := append(installed, "postgres")[0]
	testenv.NeedTools(t, server)
	return filepath.Dir(server)
}

// SqlSession is a psql process with one connection. It exits if the connection is lost.
type SqlSession struct {
	t       *testing.T
	In, out *os.File
	lines   *bufio.Reader
}

// StartSession runs a command that starts psql.
func (env Env) StartSession(h *lab.Host, psql ...string) *SqlSession {
	env.T.Helper()
	stdin, in, err := os.Pipe()
	env.Must(err)
	defer stdin.Close()
	out, stdout, err := os.Pipe()
	env.Must(err)
	defer stdout.Close()
	env.T.Cleanup(func() { in.Close(); out.Close() })

	if _, err := h.Start(lab.Command{Args: psql, Stdin: stdin, Stdout: stdout, Stderr: stdout}); err != nil {
		env.T.Fatal(err)
	}
	return &SqlSession{env.T, in, out, bufio.NewReader(out)}
}

// Query returns the first line of a statement's output, or of its error.
func (s *SqlSession) Query(sql string) string {
	s.t.Helper()
	_ = s.out.SetReadDeadline(time.Now().Add(SlowTimeout))
	fmt.Fprintln(s.In, sql+";")
	line, err := s.lines.ReadString('\n')
	if err != nil {
		s.t.Fatalf("%s: %v", sql, err)
	}
	return strings.TrimSpace(line)
}
