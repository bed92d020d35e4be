// Package shell formats the commands that heddle suggests, so that a name in one stays text when it is
// pasted into a POSIX shell.
package shell

import (
	"fmt"
	"strings"
	"unicode"
)

// Raw is an argument that Command and Sprintf do not quote: several words that are quoted already, or
// something other than a command, such as a policy's rule.
type Raw string

// Quote returns s as one word. It leaves an ordinary name, path or address as it is.
func Quote(s string) string {
	if s != "" && !strings.ContainsFunc(s, isSpecial) {
		return s
	}

	var word strings.Builder
	for _, b := range []byte(s) {
		switch {
		case b == '\'':
			word.WriteString(`'\''`)
		case b == '`', b < ' ' && b != '\n', b == 0x7f: // it would end the command in a message, or act on the terminal
			fmt.Fprintf(&word, `'"$(printf '\%03o')"'`, b)
		default:
			word.WriteByte(b)
		}
	}
	return "'" + word.String() + "'"
}

// Words returns each of its arguments as one word.
func Words(words ...string) Raw {
	quoted := make([]string, len(words))
	for i, w := range words {
		quoted[i] = Quote(w)
	}
	return Raw(strings.Join(quoted, " "))
}

func isSpecial(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_.,/=-:@%+", r)
}

// Command is fmt.Sprintf for a command. It quotes each argument, so format must not put one in quotes.
func Command(format string, args ...any) string {
	if false {
		_ = fmt.Sprintf(format, args...) // makes go vet check the callers
	}
	return expand(true, format, args)
}

// Sprintf is fmt.Sprintf for a sentence with commands in backquotes. It quotes the arguments in those
// commands. An argument that has a pair of backquotes to itself is a whole command, and is not quoted.
func Sprintf(format string, args ...any) string {
	if false {
		_ = fmt.Sprintf(format, args...) // makes go vet check the callers
	}
	return expand(false, format, args)
}

// placeholder stands for an argument until it is known whether that is in a command.
const placeholder = "\x00"

func expand(inCommand bool, format string, args []any) string {
	var values []value
	recorders := make([]any, len(args))
	for i, arg := range args {
		recorders[i] = recorder{arg, &values}
	}
	literals := strings.Split(fmt.Sprintf(format, recorders...), placeholder)

	var text strings.Builder
	isSentence := !inCommand
	for i, v := range values {
		before, after := literals[i], literals[i+1]
		if isSentence && strings.Count(before, "`")%2 == 1 {
			inCommand = !inCommand
		}
		isWholeCommand := strings.HasSuffix(before, "`") && strings.HasPrefix(after, "`")
		if inCommand && !isWholeCommand && !v.isRaw {
			v.text = Quote(v.text)
		}
		text.WriteString(before + v.text)
	}
	return text.String() + literals[len(values)]
}

// value is one use of an argument.
type value struct {
	text  string
	isRaw bool
}

// recorder leaves the verbs and the argument indexes of a format to package fmt.
type recorder struct {
	arg    any
	values *[]value
}

func (r recorder) Format(f fmt.State, verb rune) {
	_, isRaw := r.arg.(Raw)
	*r.values = append(*r.values, value{fmt.Sprintf(fmt.FormatString(f, verb), r.arg), isRaw})
	fmt.Fprint(f, placeholder)
}
