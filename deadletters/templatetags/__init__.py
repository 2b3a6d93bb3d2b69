"""Template tags and filters. Start with `deadletters`, which every page loads."""
