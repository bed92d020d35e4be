package support

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// unpack returns an archive's files by name.
func unpack(t *testing.T, file []byte) map[string]string {
	t.Helper()
	zip, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		t.Fatal(err)
	}
	out, archive := map[string]string{}, tar.NewReader(zip)
	for {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(archive)
		if err != nil {
			t.Fatal(err)
		}
		out[strings.TrimPrefix(h.Name, "heddle-support/")] = string(text)
	}
}

func text(s string) func(context.Context) ([]byte, error) {
	return func(context.Context) ([]byte, error) { return []byte(s), nil }
}

// A part that is slow or ignores cancellation does not affect the others.
func TestHungPartsTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, never := time.Now(), make(chan struct{})
		defer close(never)
		var file bytes.Buffer
		err := Write(t.Context(), &file, began, []Part{
			{Name: "good", Read: text("all is well")},
			{Name: "slow", Read: func(ctx context.Context) ([]byte, error) {
				<-ctx.Done()
				return []byte("half"), ctx.Err()
			}},
			{Name: "dead", Read: func(context.Context) ([]byte, error) {
				<-never
				return nil, nil
			}},
		})
		if took := time.Since(began); err != nil || took > 10*time.Second {
			t.Errorf("Write = %v after %v, want nil within 10s", err, took)
		}
		got := unpack(t, file.Bytes())
		if got["good"] != "all is well" || !strings.HasPrefix(got["slow"], "half") ||
			!strings.Contains(got["slow"], "incomplete") ||
			!strings.Contains(got["dead"], "not read within") {
			t.Errorf("got %q, want one complete, one partial and one unread part", got)
		}
	})
}

// The size limit also holds for incompressible data.
//
//heddle:tier bulk
func TestSizeIsBounded(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	noise := make([]byte, 5<<20)
	for i := range noise {
		noise[i] = byte(random.Uint32())
	}
	var parts []Part
	for _, name := range []string{"a", "b", "c", "d"} {
		parts = append(parts, Part{Name: name, Read: text(string(noise)), KeepTail: true})
	}
	parts = append(parts, Part{Name: "last", Read: text("short")})
	var file bytes.Buffer
	if err := Write(t.Context(), &file, time.Now(), parts); err != nil {
		t.Fatal(err)
	}
	got := unpack(t, file.Bytes())
	if file.Len() > MaxSize || len(got) != len(parts) || !strings.Contains(got["a"], "omitted") {
		t.Errorf("got %d bytes in %d files, want every part, truncated to fit", file.Len(), len(got))
	}
	if !strings.HasSuffix(got["a"], string(noise[len(noise)-100:])) {
		t.Error("the end of the log is missing")
	}
}

func TestSecretsAreRemoved(t *testing.T) {
	for _, c := range []struct{ name, text, secret string }{
		{"a join line", "heddle join 10.0.0.1 --token HDL1-abcd234-qwertz7", "qwertz7"},
		{"an unlock key", "unlock with HDLKEY-1-ABCDEF234", "ABCDEF234"},
		{"an age identity", "AGE-SECRET-KEY-1QQPZRY", "QQPZRY"},
		{
			"a key in a file", "-----BEGIN EC PRIVATE KEY-----\nMHcCAQ\n-----END EC PRIVATE KEY-----",
			"MHcCAQ",
		},
		{"a setting", `dashboard-token = "correct horse"`, "horse"},
		{"a JSON field", `{"PrivateKey":"c2VjcmV0","Name":"web"}`, "c2VjcmV0"},
		{"an option", "--password=hunter2 --name web", "hunter2"},
	} {
		if got := string(redact([]byte(c.text))); strings.Contains(got, c.secret) {
			t.Errorf("%s: redacted text %q still contains %q", c.name, got, c.secret)
		}
	}
	const harmless = `token create worker; 3 tokens, "Tokens": 4 keys`
	if got := string(redact([]byte(harmless))); got != harmless {
		t.Errorf("%q became %q", harmless, got)
	}
}
