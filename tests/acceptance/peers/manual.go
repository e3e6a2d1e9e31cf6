// The benchmark's table in the manual, in the format of ../src/support/manual.rs.

package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	manualPath = "docs/internals/performance.md"
	marker     = "<!-- bench-peers -->\n"
)

var rows = []struct {
	name   string
	format func(float64) string
	figure func(result) float64
}{
	{"CPU time per put, summed over all members", micros, func(r result) float64 { return float64(r.puts.cpuPerRequest) }},
	{"CPU time per get, summed over all members", micros, func(r result) float64 { return float64(r.gets.cpuPerRequest) }},
	{"puts per second, 64 clients", grouped, func(r result) float64 { return r.puts.perSecond }},
	{"gets per second, 64 clients", grouped, func(r result) float64 { return r.gets.perSecond }},
	{"put latency, p99, 64 clients", millis, func(r result) float64 { return float64(r.puts.p99) }},
	{"get latency, p99, 64 clients", millis, func(r result) float64 { return float64(r.gets.p99) }},
	{"put latency, median, 1 client", millis, func(r result) float64 { return float64(r.lonePuts.median) }},
	{"peak resident memory of a member", mebibytes, func(r result) float64 { return r.peakResidentMiB }},
}

// table formats the medians of the results, which are indexed by store and then by round.
func table(results [][]result) string {
	header, versions := []string{"measurement"}, []string{}
	for nth, store := range stores {
		header = append(header, store.name)
		versions = append(versions, store.name+" "+results[nth][0].version)
	}

	text := "\n" + line(header) + line(slices.Repeat([]string{"---"}, len(header)))
	for _, row := range rows {
		cells := []string{row.name}
		for _, rounds := range results {
			cells = append(cells, row.format(median(rounds, row.figure)))
		}
		text += line(cells)
	}
	return text + fmt.Sprintf("\n%s, medians of %d rounds.\n", strings.Join(versions, ", "), len(results[0]))
}

// publish prints the table. With BALSA_BLESS, it also replaces the manual's section.
func publish(section string) error {
	fmt.Println(section)
	if os.Getenv("BALSA_BLESS") == "" {
		return nil
	}
	page, err := os.ReadFile(manualPath)
	if err != nil {
		return err
	}
	parts := strings.Split(string(page), marker)
	if len(parts) != 3 {
		return fmt.Errorf("%s must have this line twice: %s", manualPath, marker)
	}
	parts[1] = section
	return os.WriteFile(manualPath, []byte(strings.Join(parts, marker)), 0o644)
}

func median(rounds []result, figure func(result) float64) float64 {
	var figures []float64
	for _, round := range rounds {
		figures = append(figures, figure(round))
	}
	slices.Sort(figures)
	return figures[len(figures)/2]
}

func line(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

func micros(nanos float64) string  { return fmt.Sprintf("%.0f µs", nanos/float64(time.Microsecond)) }
func millis(nanos float64) string  { return fmt.Sprintf("%.2f ms", nanos/float64(time.Millisecond)) }
func mebibytes(mib float64) string { return fmt.Sprintf("%.0f MiB", mib) }

// grouped formats a number with thousands separators.
func grouped(number float64) string {
	digits := strconv.Itoa(int(number))
	for at := len(digits) - 3; at > 0; at -= 3 {
		digits = digits[:at] + "," + digits[at:]
	}
	return digits
}
