"""Internal logic that the blocking and the asyncio client share."""
