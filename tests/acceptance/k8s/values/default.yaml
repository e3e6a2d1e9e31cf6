# What the chart gives by itself.
{}
