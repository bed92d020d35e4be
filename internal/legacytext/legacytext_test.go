package legacytext

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestOfRestoresNestedErrors(t *testing.T) {
	inner := Annotate(io.EOF, "failed to parse the CA certificate: %w", io.EOF)
	err := fmt.Errorf("entry 3: %w", Annotate(inner, "cannot create the cluster: %w", inner))
	if got, want := Of(err), "entry 3: make a cluster: the CA's certificate can't be read: EOF"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if !errors.Is(err, io.EOF) {
		t.Error("the cause was lost")
	}
	if got := Annotate(nil, "an error that was never reworded"); got != nil {
		t.Errorf("got %v, want no cause", got)
	}
}

// If an error is reworded and its key in formats is not, the digest changes.
func TestFormatsMatchTheSource(t *testing.T) {
	var source strings.Builder
	for _, dir := range []string{"cluster/state", "overlay", "overlay/ipam"} {
		files, err := filepath.Glob(filepath.Join("../..", dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.HasSuffix(file, "_test.go") {
				source.Write(b)
			}
		}
	}
	verbs := regexp.MustCompile(`%[^a-z]*[a-z]`)
	for current, original := range formats {
		if !strings.Contains(source.String(), strconv.Quote(current)) {
			t.Errorf("no error has the format %q; if it was reworded, update its key in formats", current)
		}
		if !slices.Equal(verbs.FindAllString(current, -1), verbs.FindAllString(original, -1)) {
			t.Errorf("%q and %q take different arguments", current, original)
		}
	}
}
