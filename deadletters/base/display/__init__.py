"""Helpers for pages and the queries behind them: charts, dates, links, optional sections and visits."""
